"""A task's own options decide its retries and its time limit, on every store."""

import signal

import pytest

from coordination.django_tasks.heartbeats_and_pruning import ResultMaintainer
from coordination.django_tasks.results import WorkerVanished
from coordination.django_tasks.tables import TaskRow
from coordination.django_tasks.task_handler import TaskHandler
from coordination.exceptions import HandlerCrashed, HandlerTimeout
from coordination.queues.client.attempt import HandlerAttempt
from coordination.queues.client.execution.attempt_runner import AttemptRunner
from tests.support.databases import ALIASES
from tests.support.django_tasks import policy_tasks, task_bodies
from tests.support.django_tasks.task_queues import attempt_next, finished, summary
from tests.support.logged_errors import logged_errors
from tests.support.queues.consumption import one
from tests.support.waiting import until

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=ALIASES),
    pytest.mark.cases(oldest=1),
]

POOLS = ["threads", "processes"]


def enqueue(task, name, *args, **kwargs):
    return task.using(queue_name=name).enqueue(*args, **kwargs)


@pytest.mark.parametrize(
    ("task", "errors"),
    [
        (policy_tasks.patient, [ConnectionError] * 4),
        (policy_tasks.hasty, [ConnectionError]),
        (policy_tasks.choosy, [ConnectionError, KeyError]),
    ],
    ids=["more", "fewer", "retry_on"],
)
def test_task_fails_by_its_own_policy(every_store, name, task, errors, caplog):
    q = every_store.queue(name)
    q.redeclare(max_attempts=3, backoff=600)
    result = enqueue(task, name)
    for _ in errors:
        attempt_next(every_store, name)

    assert summary(result) == ["FAILED", len(errors), *errors]
    until(lambda: q.stats().dead == 1)
    assert logged_errors(caplog) == [errors[-1].__name__]


def test_row_and_log_tell_of_each_failed_attempt(database, name, caplog):
    result = enqueue(policy_tasks.patient, name)
    for _ in range(4):
        attempt_next(database, name)

    *retried, last = attempts = TaskRow.objects.get(pk=result.id).attempts
    assert [attempt["number"] for attempt in attempts] == [1, 2, 3, 4]
    assert all(each["started_ms"] <= each["ended_ms"] for each in attempts)
    assert all(each["next_ms"] > each["started_ms"] for each in retried)
    assert last["next_ms"] is None
    warnings = [record.getMessage() for record in caplog.records if record.levelname == "WARNING"]
    assert [policy_tasks.patient.module_path in line for line in warnings] == [True] * 4


def test_own_limit_applies_without_a_dead_letter_queue(anywhere, name):
    q = anywhere.queue(name)
    q.redeclare(dead_letter=None)
    result = enqueue(policy_tasks.hasty, name)
    attempt_next(anywhere, name)

    assert summary(result) == ["FAILED", 1, ConnectionError]
    assert q.stats().held == 0


@pytest.mark.parametrize(
    ("divisor", "mistake"), [("0", "ZeroDivisionError"), ("inf", "InvalidArgument")]
)
def test_queue_backoff_replaces_a_broken_function(database, name, divisor, mistake, caplog):
    database.queue(name).redeclare(backoff=600)
    result = enqueue(policy_tasks.miscalculating, name, divisor)
    attempt_next(database, name)

    assert summary(result) == ["READY", 1, ConnectionError]
    assert database.queue(name).stats().delayed == 1
    assert logged_errors(caplog) == [mistake]


def test_success_of_an_own_last_attempt_is_saved_before_its_ack(database, name):
    result = enqueue(policy_tasks.hasty, name, fails=False)
    handler = TaskHandler(ResultMaintainer(database.database))
    attempt = HandlerAttempt(one(database.queue(name)))
    handler.before_dispatch([attempt])
    AttemptRunner(handler).run(attempt)

    assert summary(result) == ["SUCCESSFUL", 1]


@pytest.mark.cases(ci=2)
@pytest.mark.parametrize(
    ("task", "queue_limit", "runs"),
    [
        (policy_tasks.deadly_once, 3, 1),
        (policy_tasks.deadly_twice, 1, 2),
        (task_bodies.deadly, 1, 1),
    ],
    ids=["fewer", "more", "queue's"],
)
def test_task_of_a_killed_worker_obeys_its_limit(
    every_store, name, worker, task, queue_limit, runs
):
    every_store.queue(name).redeclare(max_attempts=queue_limit, visibility=1)
    result = enqueue(task, name)
    for _ in range(runs):
        assert worker(every_store).wait() == -signal.SIGKILL
    worker(every_store)

    assert summary(finished(result)) == ["FAILED", runs, *[WorkerVanished] * runs]
    assert len(TaskRow.objects.using(every_store.database).get(pk=result.id).attempts) == runs
    until(lambda: every_store.queue(name).stats().dead == 1)


def test_error_outside_retry_on_is_not_retried_if_its_worker_dies_before_the_nack(anywhere, name):
    q = anywhere.queue(name)
    result = enqueue(policy_tasks.choosy, name)
    attempt_next(anywhere, name)
    q.redeclare(visibility=1)
    handler = TaskHandler(ResultMaintainer(anywhere.database))
    AttemptRunner(handler).run(HandlerAttempt(one(q)))
    attempt_next(anywhere, name)

    assert summary(result) == ["FAILED", 2, ConnectionError, KeyError]
    assert q.stats().dead == 1


@pytest.mark.cases(ci=1)
def test_task_that_had_not_started_keeps_its_last_attempt(anywhere, name, worker):
    q = anywhere.queue(name)
    q.redeclare(visibility=1)
    result = enqueue(policy_tasks.hasty, name, fails=False)
    handler = TaskHandler(ResultMaintainer(anywhere.database))
    handler.before_dispatch([HandlerAttempt(one(q))], idle_workers=0)
    worker(anywhere)

    assert summary(finished(result)) == ["SUCCESSFUL", 1]


def test_crashed_child_is_retried_up_to_the_own_limit(database, name, worker):
    database.queue(name).redeclare(max_attempts=1)
    result = enqueue(policy_tasks.deadly_twice, name)
    worker(database, pool="processes")

    assert summary(finished(result)) == ["FAILED", 2, HandlerCrashed, HandlerCrashed]


@pytest.mark.parametrize("pool", POOLS)
def test_own_timeout_applies_in_a_queue_without_one(database, name, worker, pool):
    result = enqueue(policy_tasks.overrunning, name, 600)
    worker(database, pool=pool)

    assert summary(finished(result)) == ["FAILED", 1, HandlerTimeout]


@pytest.mark.parametrize("pool", POOLS)
def test_own_timeout_replaces_a_shorter_one(database, name, worker, pool):
    result = enqueue(policy_tasks.lengthy, name, 1)
    worker(database, pool=pool, timeout=0.2)

    assert summary(finished(result)) == ["SUCCESSFUL", 1]


def test_worker_prefers_the_retry_on_of_its_queue(database, name, worker):
    by_queue = {name: {"RETRY_ON": [KeyError], "MAX_ATTEMPTS": 2, "BACKOFF": 0.01}}
    database.options = database.options | {"RETRY_ON": [], "QUEUES": by_queue}
    result = enqueue(task_bodies.broken, name)
    worker(database)
    assert summary(finished(result)) == ["FAILED", 2, KeyError, KeyError]


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("pool", POOLS)
def test_empty_retry_on_retries_a_killed_task_and_nothing_else(database, name, worker, pool):
    database.options = database.options | {"RETRY_ON": []}
    database.queue(name).redeclare(max_attempts=3, visibility=3, backoff=0.01)
    killed = enqueue(task_bodies.deadly, name)
    first = worker(database, pool=pool)
    if pool == "threads":
        assert first.wait() != 0
        worker(database)
    assert summary(finished(killed))[:2] == ["SUCCESSFUL", 2]
    assert summary(finished(enqueue(task_bodies.broken, name))) == ["FAILED", 1, KeyError]
