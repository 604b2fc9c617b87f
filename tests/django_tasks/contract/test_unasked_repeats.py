"""A task that raises runs again only on request, and one with a single attempt starts only once."""

import signal
from dataclasses import replace

import pytest
from django.db import OperationalError

from coordination.django_tasks import results, retry, task_handler
from coordination.django_tasks.framework import task_backends
from coordination.django_tasks.heartbeats_and_pruning import ResultMaintainer
from coordination.django_tasks.options import NO_OPTIONS
from coordination.django_tasks.policy import merge, policy_of
from coordination.django_tasks.tables import TaskRow
from coordination.django_tasks.task_handler import TaskHandler
from coordination.exceptions import DecryptionFailed, HandlerCrashed, HandlerTimeout
from coordination.queues.client import acknowledgements
from coordination.queues.client.attempt import HandlerAttempt
from coordination.queues.client.execution.attempt_runner import AttemptRunner
from tests.support.databases import ALIASES
from tests.support.django_tasks import task_bodies
from tests.support.django_tasks.cut_off_tasks import lines
from tests.support.django_tasks.follow_up_tasks import part
from tests.support.django_tasks.task_queues import attempt_next, finished, summary
from tests.support.queues.consumption import one
from tests.support.waiting import until

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=ALIASES),
    pytest.mark.cases(oldest=1),
]


@pytest.fixture
def log(tmp_path):
    return str(tmp_path / "calls")


@pytest.mark.guarantee(name="task-records")
def test_worker_with_default_options_does_not_retry_a_task_that_raises(database, name, worker):
    result = part.using(queue_name=name).enqueue("raise")
    worker(database)

    assert summary(finished(result)) == ["FAILED", 1, ValueError]
    until(lambda: database.queue(name).stats().dead == 1)


@pytest.mark.guarantee(name="task-records")
def test_task_that_always_crashes_stops_after_five_attempts(database, name, worker, settings):
    settings.COORDINATION = settings.COORDINATION | {"QUEUES": {"BACKOFF": 0.01}}
    result = task_bodies.always_deadly.using(queue_name=name).enqueue()
    worker(task_backends["default"], pool="processes")

    assert summary(finished(result)) == ["FAILED", 5, *[HandlerCrashed] * 5]
    until(lambda: database.queue(name).stats().dead == 1)


@pytest.mark.guarantee(name="task-records")
@pytest.mark.cases(quick="all")
def test_error_is_final_and_reported_until_an_operator_retries(anywhere, name, declare, after):
    result = declare(on_failure=after.report).enqueue("raise")
    attempt_next(anywhere, name)
    assert summary(result) == ["FAILED", 1, ValueError]
    assert after.reported() == [result.id]

    assert retry(result.id)
    attempt_next(anywhere, name)
    assert summary(result) == ["FAILED", 2, ValueError, ValueError]


@pytest.mark.cases(quick="all")
@pytest.mark.parametrize(
    ("level", "options", "is_retried"),
    [
        ("task", {"max_attempts": 2}, True),
        ("task", {"backoff": 0}, True),
        ("task", {"retry_on": ValueError}, True),
        ("task", {"timeout": 60}, False),
        ("backend", {"MAX_ATTEMPTS": 5}, True),
        ("backend", {"BACKOFF": 1}, True),
        ("backend", {"ATOMIC": True}, True),
        ("backend", {"ATOMIC": True, "RETRY_ON": []}, False),
        ("backend", {"VISIBILITY": 9, "DEAD_LETTER": None}, False),
        ("queue", {"MAX_ATTEMPTS": 5}, True),
        ("queue", {"RETRY_ON": None}, True),
        ("other queue", {"MAX_ATTEMPTS": 5}, False),
        ("saved", {"max_attempts": 5}, True),
        ("saved", {"visibility": 9}, False),
        ("site", {"MAX_ATTEMPTS": 5}, True),
        ("site", {"BACKOFF": 2}, False),
    ],
)
def test_options_that_ask_for_retries(
    database, name, declare, settings, level, options, is_retried
):
    task = declare(**options) if level == "task" else declare()
    if level == "saved":
        database.queue(name).redeclare(**options)
    elif level == "site":
        settings.COORDINATION = settings.COORDINATION | {"QUEUES": options}
    elif level != "task":
        by_queue = {"QUEUES": {name if level == "queue" else "other": options}}
        task_backends["default"].options |= options if level == "backend" else by_queue

    assert issubclass(ValueError, policy_of(task).retry_on) == is_retried


def test_default_that_an_early_release_saved_asks_for_nothing(database, name):
    declared = database.queue(name).declared
    unmarked = replace(declared, saved=replace(declared.saved, is_set={}))
    assert merge(NO_OPTIONS, unmarked).retry_on == ()


def test_log_names_the_line_to_add_once(database, name, caplog):
    task_handler._explain_final_failure.cache_clear()
    for _ in range(2):
        part.using(queue_name=name).enqueue("raise")
        attempt_next(database, name)
    assert caplog.text.count("@task_options(max_attempts=5)") == 1


def test_atomic_task_is_retried(database, name):
    result = part.using(queue_name=name).enqueue("raise")
    attempt_next(database, name, atomic="default")
    assert summary(result) == ["READY", 1, ValueError]


def test_task_that_waits_for_a_retry_runs_although_nothing_asks_for_one_now(database, name):
    result = task_bodies.third_time.using(queue_name=name).enqueue("x")
    q = database.queue(name)
    for _ in range(2):
        delivery = one(q)
        row = results.start_attempt(
            result.id, delivery.body, receipt=delivery.receipt, is_last=False, using="default"
        )
        results.fail(row, ValueError(), is_final=False, using="default")
        delivery.nack(delay=0)
    attempt_next(database, name, retry_on=())
    assert summary(result) == ["SUCCESSFUL", 3, ValueError, ValueError]


def test_error_before_the_call_is_retried(database, name, monkeypatch):
    def lack_key(*_):
        raise DecryptionFailed

    result = part.using(queue_name=name).enqueue()
    with monkeypatch.context() as patch:
        patch.setattr(results, "to_task_result", lack_key)
        attempt_next(database, name)
    assert summary(result) == ["READY", 1, DecryptionFailed]


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("pool", ["threads", "processes"])
def test_timeout_is_final_but_a_crash_is_not(database, name, worker, pool):
    database.queue(name).redeclare(visibility=2)
    killed = task_bodies.deadly.using(queue_name=name).enqueue()
    first = worker(database, pool=pool, timeout=2)
    if pool == "threads":
        assert first.wait() == -signal.SIGKILL
        worker(database, timeout=2)
    assert summary(finished(killed))[:2] == ["SUCCESSFUL", 2]
    hanging = part.using(queue_name=name).enqueue("hang")
    assert summary(finished(hanging)) == ["FAILED", 1, HandlerTimeout]


def test_single_attempt_applies_without_a_dead_letter_queue(database, name):
    database.queue(name).redeclare(max_attempts=1, dead_letter=None)
    result = part.using(queue_name=name).enqueue("raise")
    attempt_next(database, name)
    assert summary(result) == ["FAILED", 1, ValueError]


def test_single_attempt_may_postpone_itself(database, name, log):
    database.queue(name).redeclare(max_attempts=1)
    result = task_bodies.scripted.using(queue_name=name).enqueue(log, [0, "return"])
    attempt_next(database, name)
    attempt_next(database, name)
    assert summary(result) == ["SUCCESSFUL", 1]


@pytest.mark.guarantee(name="task-records")
@pytest.mark.cases(quick="all")
@pytest.mark.parametrize("scope", ["task", "queue"])
def test_unsaved_success_is_not_repeated(database, name, declare, log, monkeypatch, scope):
    """The worker is shut down while the database of the results has an outage."""

    def refuse(*_, **__):
        raise OperationalError("the connection is lost")

    q = database.queue(name)
    q.redeclare(max_attempts=1 if scope == "queue" else 5)
    task = declare(task_bodies.noted, **({"max_attempts": 1} if scope == "task" else {}))
    result = task.enqueue(log, "called")
    maintainer = ResultMaintainer("default")
    maintainer.shutdown.set()
    with monkeypatch.context() as patch:
        patch.setattr(results, "succeed", refuse)
        outcome = AttemptRunner(TaskHandler(maintainer)).run(HandlerAttempt(one(q)))
    acknowledgements.settle(q.store, q.declared, [outcome._replace(delay_ms=0)])
    attempt_next(database, name)

    assert lines(log) == ["called"]
    assert summary(result) == ["FAILED", 1, results.WorkerVanished]


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("options", [{"max_attempts": 1}, {}], ids=["single", "default"])
def test_worker_that_lost_its_lease_does_not_repeat_a_failed_task(anywhere, name, declare, options):
    q = anywhere.queue(name)
    q.redeclare(visibility=1)
    result = declare(**options).enqueue("raise")
    frozen = HandlerAttempt(one(q))
    attempt_next(anywhere, name)
    AttemptRunner(TaskHandler(ResultMaintainer(anywhere.database))).run(frozen)
    assert summary(result) == ["FAILED", 1, ValueError]


def test_worker_that_lost_its_lease_does_not_join_a_single_attempt(database, name, declare, worker):
    q = database.queue(name)
    q.redeclare(visibility=1)
    result = declare(max_attempts=1).enqueue("hang")
    frozen = HandlerAttempt(one(q))
    worker(database)
    until(TaskRow.objects.filter(pk=result.id, is_last=True).exists)
    assert TaskHandler(ResultMaintainer("default"))._start(frozen) is None
    assert summary(result) == ["RUNNING", 1]
