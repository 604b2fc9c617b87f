"""Projects that share a store leave each other's tasks alone, and the doctor names them."""

import secrets

import pytest
from django.core.management import call_command
from django.db import connections

from coordination import counter
from coordination.base.celery_api import senders
from coordination.counters import tasks as counter_tasks
from coordination.django_tasks import ownership, retry, task_handler
from coordination.django_tasks.core import attempt_rules
from coordination.django_tasks.framework import InvalidTask, task_backends
from coordination.django_tasks.heartbeats_and_pruning import ResultMaintainer
from coordination.django_tasks.message_body import serialize_call
from coordination.django_tasks.reconciliation.reconciler import TaskReconciler
from coordination.django_tasks.tables import TaskKey, TaskRow
from coordination.health.doctor import neighbours
from coordination.queues.client.attempt import HandlerAttempt
from coordination.runtime.retry import RetryPace
from coordination.security.project_identity import HEADER, ProjectIdentity
from coordination.workers.heartbeats.neighbours import announce
from tests.support.databases import ALIASES
from tests.support.deadlines import GENEROUS_S
from tests.support.django_tasks.task_bodies import add
from tests.support.django_tasks.task_queues import attempt_next, summary
from tests.support.django_tasks.unique_tasks import same_template
from tests.support.queues.consumer_thread import running
from tests.support.queues.consumption import one
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

QUEUE_STORES = ["redis", "rabbitmq", "postgresql", "sqlite"]
MODELS = (TaskRow, TaskKey)


@pytest.fixture
def become(request, settings, backend, own_redis, monkeypatch):
    """Yield a function that makes this process a project that uses the store "shared"."""
    monkeypatch.setattr(task_handler, "FOREIGN_TASK_DELAY_S", 0)
    monkeypatch.setattr(attempt_rules, "OTHER_WORKER_WAIT_S", 0)
    monkeypatch.setattr(ownership, "ROW_PAUSES_S", (0,))
    kind, fixture = getattr(request, "param", "redis"), request.getfixturevalue
    if kind in ("postgresql", "sqlite"):
        using = fixture("sqlite_queues") if kind == "sqlite" else "default"
        shared = {"BACKEND": "database", "USING": using}
    else:
        server = {"rabbitmq": "rabbitmq_url", "zookeeper": "zookeeper_hosts"}.get(kind)
        location = fixture(server) if server else own_redis.url
        shared = {"BACKEND": kind, "LOCATION": location, "PREFIX": secrets.token_hex(4)}
    stores = {"redis": own_redis.url, "shared": shared | {"OPTIONS": {"DEADLINE": GENEROUS_S}}}

    def switch(node, using="default"):
        settings.COORDINATION = {
            "NODE": node,
            "STORES": stores,
            "DEFAULT": "redis",
            "TRANSACTIONS": {"USING": using},
        }
        return backend("shared")

    with connections["bank_a"].schema_editor() as editor:
        for model in MODELS:
            editor.create_model(model)
    yield switch
    with connections["bank_a"].schema_editor() as editor:
        for model in MODELS:
            editor.delete_model(model)


def runs_next_task(*accepted):
    tasks = task_backends["default"]
    delivery = one(tasks.queue("default"))
    task_handler.TaskHandler(ResultMaintainer(tasks.database), accepted)(HandlerAttempt(delivery))
    if delivery.settled:
        return False
    delivery.ack()
    return True


@pytest.mark.parametrize("become", QUEUE_STORES, indirect=True)
def test_a_task_waits_for_its_own_project(become, caplog):
    become("production")
    result = add.enqueue(1)
    for node in ("staging", "production"):
        become(node, "bank_a")
        assert not runs_next_task()
    assert "node 'production' with another database" in caplog.text

    become("renamed")
    assert runs_next_task()
    result.refresh()
    assert result.return_value == 1


def test_an_unclaimed_task_is_a_dead_letter_that_can_be_accepted(become):
    become("production").queue("default").redeclare(max_attempts=1)
    add.enqueue(1)
    queue = become("staging", "bank_a").queue("default")
    assert not runs_next_task("other")
    assert queue.redrive() == 1
    assert runs_next_task("prod*")


def test_another_projects_worker_uses_no_attempt_at_first(become, monkeypatch):
    monkeypatch.setattr(attempt_rules, "OTHER_WORKER_WAIT_S", 600)
    become("production").queue("default").redeclare(max_attempts=1)
    add.enqueue(1)
    attempt_next(become("staging", "bank_a"), "default")

    become("production")
    assert runs_next_task()


def test_another_projects_backlog_does_not_starve_an_own_task(become, monkeypatch):
    monkeypatch.setattr(task_handler, "other_worker_delay_ms", lambda overdue_s: 1)
    monkeypatch.setattr(RetryPace, "SPACING_S", 30)
    monkeypatch.setattr(ownership, "NEW_MESSAGE_S", 0)
    monkeypatch.setattr(ownership, "ROW_PAUSES_S", (100,))
    become("production")
    for number in range(10):
        add.enqueue(number)
    tasks = become("production", "bank_a")
    own = add.enqueue(1)

    handler = task_handler.TaskHandler(ResultMaintainer(tasks.database))
    with running(
        tasks.queue("default"), lambda message: handler(HandlerAttempt(message)), concurrency=1
    ):
        until(lambda: tasks.get_result(own.id).status == "SUCCESSFUL")


@pytest.mark.parametrize("become", ["redis", "rabbitmq"], indirect=True)
def test_the_sender_gets_the_result_of_an_accepted_task(become):
    become("production")
    result = add.enqueue(2**70)
    become("staging", "bank_a")
    assert runs_next_task("production")

    TaskReconciler(become("production")).step()
    result.refresh()
    assert (result.return_value, result.attempts, result.errors) == (2**70, 1, [])


@pytest.mark.parametrize("become", ["redis", "rabbitmq"], indirect=True)
@pytest.mark.parametrize("options", [{}, {"dead_letter": None}], ids=["dead_letter", "none"])
def test_a_worker_with_another_database_rejects_a_unique_task(become, options):
    become("production").queue("default").redeclare(**options)
    result = same_template.enqueue("a")
    attempt_next(become("staging", "bank_a"), "default", accepted_nodes=["production"])

    TaskReconciler(become("production")).step()
    assert summary(result) == ["FAILED", 0, InvalidTask]
    assert same_template.module_path in result.errors[0].traceback
    assert "Remove unique=" in result.errors[0].traceback

    assert retry(result.id)  # no caller joins a retried task
    attempt_next(become("staging", "bank_a"), "default", accepted_nodes=["production"])
    TaskReconciler(become("production")).step()
    assert summary(result)[0] == "SUCCESSFUL"


def test_a_restored_database_keeps_its_tasks_unless_the_node_differs_too(become):
    become("production")
    TaskRow.objects.get(pk=add.enqueue(1).id).save(using="bank_a")
    become("staging", "bank_a")
    assert not runs_next_task()
    become("production", "bank_a")
    assert runs_next_task()


def test_a_task_without_a_row_runs_after_a_rename(become):
    become("production")
    TaskRow.objects.get(pk=add.enqueue(1).id).delete()
    become("renamed")
    assert runs_next_task()


def test_a_task_from_a_database_outage_runs_although_its_sender_has_another_address(become):
    headers = {HEADER: ProjectIdentity("production", address="of a pooler").text()}
    become("production").queue("default").publish(serialize_call(add, [1], {}), headers=headers)
    assert runs_next_task()


def test_an_earlier_releases_task_without_a_row_runs_only_on_an_unshared_store(become):
    become("production").queue("default").publish_many([serialize_call(add, [1], {})] * 2)
    announce("shared")
    assert runs_next_task()
    become("staging", "bank_a")
    assert not runs_next_task()


@pytest.mark.parametrize("become", [*QUEUE_STORES, "zookeeper"], indirect=True)
def test_w138_names_nodes_with_another_database(become):
    become("production")
    assert not neighbours.probe("shared").detail
    for project in [("production",), ("sibling",), ("staging", "bank_a"), ("production", "bank_b")]:
        become(*project)
        announce("shared")

    become("production")
    probe = neighbours.probe("shared")
    assert probe.detail.endswith("'production', 'sibling', 'staging'")
    assert "node 'production', 'staging', with" in probe.messages[0].msg


@pytest.mark.parametrize("become", ["redis"], indirect=True)
def test_w138_allows_for_a_moved_database(become):
    become("production", "bank_a")
    announce("shared")

    become("production")
    assert "database was moved" in neighbours.probe("shared").messages[0].msg


@pytest.mark.parametrize("become", ["redis", "postgresql"], indirect=True)
def test_a_node_without_background_processes_is_found_by_its_events(become):
    become("web")
    counter("c", using="shared").add(1)
    become("production")
    call_command("concord", "observe", "--once")
    assert neighbours.probe("shared").detail.endswith(": 'web'")


def test_a_celery_message_from_a_namesake_is_reported(become, caplog):
    become("shop")
    options = senders.with_sender({})
    for project in [("shop",), ("other", "bank_a"), ("shop", "bank_a")]:
        assert "another database address" not in caplog.text
        become(*project)
        counter_tasks.counter_add.apply(("c", 1), **options)
    assert "another database address" in caplog.text
