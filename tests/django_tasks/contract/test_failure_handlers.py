"""`on_failure` is enqueued exactly once for each final failure."""

import sys
from functools import partial

import pytest
from django.db import connections
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from coordination.django_tasks import TaskCancelled, TaskDeadLettered, cancel, retry, stop
from coordination.django_tasks.follow_ups import failures
from coordination.django_tasks.reconciliation import overdue_tasks
from coordination.django_tasks.results import WorkerVanished
from coordination.django_tasks.tables import TaskRow
from coordination.exceptions import HandlerCrashed, HandlerTimeout
from coordination.queues.client.acknowledgements import try_settle
from coordination.queues.core.types import SettleAction, Settlement
from tests.support.databases import ALIASES
from tests.support.django_tasks import task_bodies
from tests.support.django_tasks.follow_up_tasks import lose_worker, sweep
from tests.support.django_tasks.task_queues import attempt_next, finished, fork_until, summary
from tests.support.queues.consumption import one
from tests.support.waiting import until

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=ALIASES),
    pytest.mark.cases(oldest=1),
]


@pytest.fixture
def watched(declare, after):
    return partial(declare, on_failure=after.report, max_attempts=1)


def receipt_of(backend, result):
    return TaskRow.objects.using(backend.database).get(pk=result.id).receipt


def redrive(backend, name):
    q = backend.queue(name)
    until(lambda: q.stats().dead == 1)
    assert q.redrive() == 1


def fail_unreported(backend, name):
    """Fail the next task as a worker of Concord 0.7 does."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(failures, "handler_of", lambda _: None)
        attempt_next(backend, name)


@pytest.mark.cases(quick="all")
@pytest.mark.guarantee(name="task-follow-ups")
def test_only_the_final_failure_is_reported(every_store, name, watched, after):
    task = watched(max_attempts=2, backoff=0)
    task.enqueue("return")
    result = task.enqueue("raise")
    for _ in range(3):
        assert after.reported() == []
        attempt_next(every_store, name)
    assert after.reported() == [result.id]

    sweep(every_store)
    assert after.reported() == [result.id]
    attempt_next(every_store, after.name)
    assert after.results()[0].return_value == "FAILED"


def test_failure_of_an_atomic_task_is_reported(anywhere, name, watched, after):
    result = watched().enqueue("raise")
    attempt_next(anywhere, name, atomic=anywhere.database)

    assert after.reported() == [result.id]


@pytest.mark.guarantee(name="task-follow-ups")
@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("is_atomic", [False, True], ids=["plain", "atomic"])
def test_timeout_and_crash_of_a_child_are_reported(
    every_store, name, watched, after, worker, is_atomic
):
    task = watched(timeout=1)
    hung, crashed = task.enqueue("hang"), task.enqueue("die")
    atomic = {"atomic": every_store.database} if is_atomic else {}
    worker(every_store, pool="processes", **atomic)

    assert summary(finished(hung)) == ["FAILED", 1, HandlerTimeout]
    assert summary(finished(crashed)) == ["FAILED", 1, HandlerCrashed]
    assert sorted(after.reported()) == sorted([hung.id, crashed.id])


@pytest.mark.cases(ci=1)
def test_killed_worker_is_reported_by_the_next(every_store, name, watched, after, worker):
    every_store.queue(name).redeclare(visibility=1)
    result = watched().enqueue("die")
    worker(every_store).wait()
    attempt_next(every_store, name)
    sweep(every_store)

    assert summary(result) == ["FAILED", 1, WorkerVanished]
    assert after.reported() == [result.id]


@pytest.mark.parametrize("then", ["sweep", "retry", "stop"])
def test_killed_worker_is_reported_although_the_message_is_gone(
    anywhere, name, watched, after, worker, monkeypatch, then
):
    monkeypatch.setattr(overdue_tasks, "REVIVAL_S", 0)
    result = watched().enqueue("die")
    worker(anywhere).wait()
    anywhere.queue(name).ack([receipt_of(anywhere, result)])
    if then == "stop":
        assert stop(result.id)
    lose_worker(anywhere)
    if then == "retry":
        assert retry(result.id)
    sweep(anywhere)

    assert summary(result)[-1] == (TaskCancelled if then == "stop" else WorkerVanished)
    assert after.reported() == ([] if then == "stop" else [result.id])


def test_killed_last_attempt_is_reported_while_its_message_waits(
    database, name, watched, after, worker, monkeypatch
):
    """Another suspect can keep the message from being delivered for hours."""
    monkeypatch.setattr(overdue_tasks, "REVIVAL_S", 0)
    database.queue(name).redeclare(visibility=1)
    result = watched().enqueue("die")
    worker(database).wait()
    q = database.queue(name)
    (suspect,) = until(q.reserve)
    try_settle(q.store, q.declared, [Settlement(suspect.receipt, SettleAction.RELEASE)])
    lose_worker(database)
    sweep(database)

    assert after.reported() == [result.id]
    attempt_next(database, name)
    sweep(database)
    assert summary(result) == ["FAILED", 1, WorkerVanished]
    assert after.reported() == [result.id]


def test_committed_task_of_a_killed_worker_is_not_reported(
    database, name, watched, after, worker, monkeypatch
):
    monkeypatch.setattr(overdue_tasks, "REVIVAL_S", 0)
    result = watched(task_bodies.once).enqueue(name)
    worker(database, atomic="default").wait()
    database.queue(name).ack([receipt_of(database, result)])
    lose_worker(database)
    sweep(database)

    assert summary(result) == ["SUCCESSFUL", 1]
    assert after.reported() == []


@pytest.mark.cases(ci=1)
def test_dead_letter_without_an_attempt_is_reported(every_store, name, watched, after):
    result = watched().enqueue()
    one(every_store.queue(name)).reject()

    assert until(lambda: sweep(every_store) or after.reported()) == [result.id]
    assert summary(result) == ["FAILED", 0, TaskDeadLettered]


def test_cancel_stop_and_purge_are_no_failures(anywhere, name, watched, after):
    task = watched(max_attempts=2, backoff=600)
    revived = task.enqueue("raise")
    attempt_next(anywhere, name)
    assert cancel(revived.id)
    assert retry(revived.id)
    assert stop(task.enqueue().id)
    task.enqueue()
    anywhere.queue(name).purge()
    sweep(anywhere)

    assert set(TaskRow.objects.using(anywhere.database).values_list("status")) == {("FAILED",)}
    assert after.reported() == []


@pytest.mark.cases(ci=1)
def test_retry_and_redrive_that_fail_again_report_again(every_store, name, watched, after):
    result = watched().enqueue("raise")
    attempt_next(every_store, name)
    redrive(every_store, name)
    attempt_next(every_store, name)
    assert retry(result.id)
    attempt_next(every_store, name)
    sweep(every_store)

    assert after.reported() == [result.id] * 3


@pytest.mark.guarantee(name="task-follow-ups")
@pytest.mark.parametrize("then", ["sweep", "retry", "redrive"])
def test_failure_that_an_older_worker_recorded_is_reported(every_store, name, watched, after, then):
    result = watched().enqueue("raise")
    fail_unreported(every_store, name)
    assert after.reported() == []
    if then == "retry":
        assert retry(result.id)
    elif then == "redrive":
        redrive(every_store, name)
        attempt_next(every_store, name)
    sweep(every_store)

    assert after.reported() == [result.id] * (2 if then == "redrive" else 1)


def test_task_from_before_the_option_is_reported(database, name, declare, watched, after):
    result = declare(max_attempts=1).enqueue("raise")
    watched()
    attempt_next(database, name)

    assert after.reported() == [result.id]


def test_report_imports_no_task(database, name, watched, after, monkeypatch):
    """The import may be what has killed the task's worker."""
    task = watched()
    result = task.enqueue()
    TaskRow.objects.update(status="FAILED", receipt="1", finished_at=timezone.now())
    with monkeypatch.context() as patch:
        patch.delitem(sys.modules, task.func.__module__)
        sweep(database)
        assert task.func.__module__ not in sys.modules

    assert after.reported() == [result.id]


@pytest.mark.guarantee(name="task-follow-ups")
def test_refused_handler_comes_later_and_hides_no_failure(database, name, watched, after):
    after.queue.pause()
    result = watched().enqueue("raise")
    attempt_next(database, name)
    sweep(database)
    assert (summary(result), after.reported()) == (["FAILED", 1, ValueError], [])

    after.queue.resume()
    sweep(database)
    assert after.reported() == [result.id]


@pytest.mark.cases(ci=1)
def test_kill_before_the_commit_of_the_record(every_store, name, watched, after, tmp_path):
    every_store.queue(name).redeclare(visibility=1)
    result = watched().enqueue("raise")
    run = partial(attempt_next, every_store, name)
    fork_until("task.failure.reported", run, tmp_path).wait()
    assert (summary(result), after.reported()) == (["RUNNING", 1], [])

    run()
    assert after.reported() == [result.id]


@pytest.mark.cases(ci=1)
def test_kill_between_the_record_and_the_settlement(every_store, name, watched, after, tmp_path):
    every_store.queue(name).redeclare(visibility=1)
    result = watched().enqueue("raise")
    run = partial(attempt_next, every_store, name)
    fork_until("task.failure.recorded", run, tmp_path).wait()
    assert after.reported() == [result.id]

    run()
    sweep(every_store)
    assert (summary(result), after.reported()) == (["FAILED", 1, ValueError], [result.id])


def test_failure_without_a_handler_needs_no_transaction(database, name, declare):
    """The worker reads the request to stop, and records the failure."""
    declare().enqueue("raise")
    database.queue(name).redeclare(max_attempts=1)
    with CaptureQueriesContext(connections["default"]) as queries:
        attempt_next(database, name)

    assert [query["sql"].split()[0] for query in queries] == ["SELECT", "UPDATE"]
