"""A task loses no attempt, and no worker stalls, when PostgreSQL refuses a write to its row."""

import pytest
from django.db import DataError, connection
from django.utils import timezone

from coordination.connections import database_waits
from coordination.django_tasks import batched_results, database_retry, results
from coordination.django_tasks.framework import task
from coordination.django_tasks.heartbeats_and_pruning import ResultMaintainer
from coordination.django_tasks.tables import TaskRow
from coordination.django_tasks.task_handler import TaskHandler
from coordination.queues.client.attempt import HandlerAttempt
from coordination.queues.client.execution.attempt_runner import AttemptRunner
from coordination.queues.core.types import SettleAction
from tests.support.databases import ALIASES
from tests.support.django_tasks import task_bodies
from tests.support.django_tasks.task_queues import attempt_next, summary
from tests.support.queues.consumption import one

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=ALIASES),
    pytest.mark.cases(oldest=1),
]


def sql(text):
    with connection.cursor() as cursor:
        cursor.execute(text)


@pytest.fixture(params=["postgresql", "redis"])
def tasks(request, backend):
    return backend(request.getfixturevalue(f"{request.param}_queues"))


@pytest.fixture
def refuse(monkeypatch):
    """Make the server refuse matching updates. An outage outlasts the limit of a single retry."""
    monkeypatch.setattr(database_retry, "RETRY_TIMEOUT_S", 0)
    monkeypatch.setattr(database_waits, "PAUSE_S", 0.01)

    def install(condition, error, times=20):
        sql(f"""
            CREATE SEQUENCE refusals;
            CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
                IF nextval('refusals') <= {times} THEN RAISE {error}; END IF;
                RETURN NEW;
            END $$;
            CREATE TRIGGER refuse BEFORE UPDATE ON concord_task
            FOR EACH ROW WHEN ({condition}) EXECUTE FUNCTION refuse()""")

    yield install
    sql("DROP FUNCTION refuse CASCADE; DROP SEQUENCE refusals")


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("error", ["read_only_sql_transaction", "disk_full"])
@pytest.mark.parametrize("size", [1, 5_000])
def test_success_outlasts_an_outage(tasks, name, refuse, error, size):
    refuse("NEW.status = 'SUCCESSFUL'", error, times=3)
    result = task_bodies.echo.using(queue_name=name).enqueue("x" * size)
    attempt_next(tasks, name)

    assert summary(result) == ["SUCCESSFUL", 1]
    assert tasks.queue(name).stats().held == 0


@pytest.mark.parametrize(("step", "rest"), [("fail", [1, ValueError]), (600, [0])])
def test_failure_and_postponement_outlast_an_outage(tasks, name, refuse, tmp_path, step, rest):
    refuse("NEW.status = 'READY'", "read_only_sql_transaction", times=3)
    result = task_bodies.scripted.using(queue_name=name).enqueue(str(tmp_path / "log"), [step])
    attempt_next(tasks, name)

    assert summary(result) == ["READY", *rest]


@pytest.mark.parametrize("status", ["RUNNING", "SUCCESSFUL"])
def test_shutdown_during_an_outage_uses_no_attempt(database, name, refuse, status):
    refuse(f"NEW.status = '{status}'", "read_only_sql_transaction")
    task_bodies.add.using(queue_name=name).enqueue()
    maintainer = ResultMaintainer("default")
    maintainer.shutdown.set()

    outcome = AttemptRunner(TaskHandler(maintainer)).run(HandlerAttempt(one(database.queue(name))))
    assert outcome.action is SettleAction.RELEASE


@pytest.mark.parametrize(("size", "atomic"), [(1, None), (5_000, None), (1, "default")])
def test_unstorable_value_fails_only_its_own_task(tasks, name, refuse, size, atomic):
    refuse("NEW.value::text ~ 'é'", "untranslatable_character")
    echo = task_bodies.echo.using(queue_name=name)
    refused = echo.enqueue("é" * size)
    other = echo.enqueue("tea")
    attempt_next(tasks, name, count=2, atomic=atomic)

    assert summary(refused) == ["FAILED", 1, DataError]
    assert summary(other) == ["SUCCESSFUL", 1]
    assert other.return_value == "tea"
    stats = tasks.queue(name).stats()
    assert (stats.held, stats.dead) == (0, 1)


@pytest.mark.parametrize(("text", "saved"), [("é", r"caf\xe9"), ("caf", "database refused")])
def test_unstorable_error_text_is_replaced(database, name, refuse, tmp_path, text, saved):
    refuse(f"NEW.errors::text ~ '{text}'", "untranslatable_character")
    result = task_bodies.scripted.using(queue_name=name).enqueue(str(tmp_path / "log"), ["fail"])
    attempt_next(database, name)

    assert summary(result) == ["READY", 1, ValueError]
    assert saved in result.errors[0].traceback


def test_worker_is_not_presumed_dead_while_the_database_is_read_only(database, name):
    result = task_bodies.add.using(queue_name=name).enqueue()
    batched_results.start({result.id: "1.a"}, is_last=True, using="default")
    TaskRow.objects.update(heard_until=timezone.now())
    sql("SET default_transaction_read_only = on")
    try:
        assert summary(result) == ["RUNNING", 1]
    finally:
        connection.close()
    assert summary(result) == ["FAILED", 1, results.WorkerVanished]


@task
def outlive_a_heartbeat():
    row = TaskRow.objects.get()
    batched_results.renew_heartbeats({row.receipt: row.pk}, using="default")
    return 7


@pytest.mark.parametrize("level", ["repeatable read", "serializable"])
def test_atomic_task_does_not_conflict_with_its_heartbeat(database, name, level):
    result = outlive_a_heartbeat.using(queue_name=name).enqueue()
    handler = TaskHandler(ResultMaintainer("default"), atomic="default")
    attempt = HandlerAttempt(one(database.queue(name)))
    handler.before_dispatch([attempt])
    sql(f"SET default_transaction_isolation = '{level}'")
    try:
        handler(attempt)
    finally:
        connection.close()

    # As after a commit whose reply was lost: the next delivery finds the work done.
    results.postpone(TaskRow.objects.get(), using="default")
    handler.before_dispatch([attempt])
    handler(attempt)
    value, _ = attempt.attachment.success
    assert (value, summary(result)) == ("7", ["RUNNING", 1])
