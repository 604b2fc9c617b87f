"""A task whose `ATOMIC` transaction has committed is SUCCESSFUL, however its attempt ends."""

from contextlib import closing, contextmanager
from datetime import timedelta

import pytest
from django.contrib.auth.models import Group
from django.db import connections
from django.utils import timezone

from coordination.django_tasks import cancel, stop
from coordination.django_tasks.heartbeats_and_pruning import ResultMaintainer
from coordination.django_tasks.reconciliation.reconciler import TaskReconciler
from coordination.django_tasks.results import WorkerVanished
from coordination.django_tasks.tables import TaskRow
from coordination.django_tasks.task_handler import TaskHandler
from coordination.exceptions import HandlerCrashed
from coordination.queues.client import exactly_once
from coordination.queues.client.attempt import HandlerAttempt
from coordination.queues.client.execution import process_pool
from coordination.queues.client.execution.attempt_runner import abort
from coordination.queues.core.types import SettleAction
from coordination.queues.inbox import repository
from tests.support.databases import ALIASES
from tests.support.django_tasks import cut_off_tasks
from tests.support.django_tasks.task_queues import attempt_next, finished, summary
from tests.support.queues.consumption import one
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


@pytest.fixture
def log(tmp_path):
    return str(tmp_path / "task.log")


@pytest.fixture
def enqueue(database, name, monkeypatch):
    monkeypatch.setattr(process_pool, "GRACE_S", 0.5)
    database.queue(name).redeclare(max_attempts=1, visibility=3)
    return lambda task, *args: task.using(queue_name=name).enqueue(*args)


def check_success(result, queue):
    assert summary(finished(result)) == ["SUCCESSFUL", 1]
    assert result.return_value == "receipt"
    assert Group.objects.filter(name="paid").count() == 1
    until(lambda: not queue.stats().held)
    assert not queue.stats().dead


def lose_worker(worker, backend, result):
    """Let a worker crash in the task, and let its heartbeat expire."""
    assert worker(backend, atomic="default").wait() != 0
    TaskRow.objects.filter(pk=result.id).update(heard_until=timezone.now() - timedelta(seconds=1))
    # A server that has just started would excuse the missing heartbeat.
    until(lambda: summary(result)[0] != "RUNNING")


@pytest.mark.guarantee(name="task-records")
@pytest.mark.parametrize(
    "pool", [pytest.param("threads", marks=pytest.mark.cases(quick="all")), "processes"]
)
def test_timeout_in_a_hook(database, name, worker, enqueue, log, pool):
    result = enqueue(cut_off_tasks.timed_hook, log)
    worker(database, atomic="default", pool=pool)
    check_success(result, database.queue(name))


def test_stop_in_a_hook(database, name, worker, enqueue, log):
    result = enqueue(cut_off_tasks.hooked, log, "hang")
    worker(database, atomic="default", pool="processes")
    until(lambda: cut_off_tasks.lines(log))
    assert stop(result.id)
    check_success(result, database.queue(name))


def test_exit_in_a_hook(database, name, enqueue, log, caplog):
    result = enqueue(cut_off_tasks.hooked, log, "exit")
    attempt_next(database, name, atomic="default")
    check_success(result, database.queue(name))
    assert "on_commit hook failed" in caplog.text


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("max_attempts", [1, 5])
def test_crash_of_a_child_in_a_hook(database, name, worker, enqueue, log, max_attempts):
    database.queue(name).redeclare(max_attempts=max_attempts, backoff=600)
    result = enqueue(cut_off_tasks.hooked, log, "crash")
    worker(database, atomic="default", pool="processes")
    check_success(result, database.queue(name))


def test_crash_of_a_child_before_its_commit_is_a_failure(database, worker, enqueue):
    result = enqueue(cut_off_tasks.crashing_early)
    worker(database, atomic="default", pool="processes")
    assert summary(finished(result)) == ["FAILED", 1, HandlerCrashed]


@pytest.mark.cases(ci=1)
def test_killed_last_attempt(every_store, name, worker, log):
    every_store.queue(name).redeclare(max_attempts=1, visibility=3)
    result = cut_off_tasks.hooked.using(queue_name=name).enqueue(log, "crash")
    assert worker(every_store, atomic="default").wait() != 0
    worker(every_store, atomic="default")
    check_success(result, every_store.queue(name))


@contextmanager
def commit_in_progress(queue, result):
    """Hold the lock that an attempt has until its transaction ends, also while it is prepared."""
    key = repository.key_of(queue.name, result.id)
    with closing(connections.create_connection("default")) as other, other.cursor() as cursor:
        cursor.execute("SELECT pg_advisory_lock(%s)", [key.int >> 65])
        yield


def test_killed_last_attempt_waits_while_its_outcome_is_unknown(database, name, worker, enqueue):
    queue = database.queue(name)
    result = enqueue(cut_off_tasks.crashing_early)
    assert worker(database, atomic="default").wait() != 0
    worker(database, atomic="default")
    with commit_in_progress(queue, result):
        until(lambda: queue.stats().delayed)
        assert summary(result) == ["RUNNING", 1]
    assert summary(finished(result)) == ["FAILED", 1, WorkerVanished]


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(("limit", "action"), [(2, SettleAction.RELEASE), (1, SettleAction.RETRY)])
def test_aborted_attempt_goes_back_while_its_outcome_is_unknown(
    database, name, enqueue, monkeypatch, limit, action
):
    monkeypatch.setattr(exactly_once, "COMMIT_WAIT_S", 0)
    queue = database.queue(name)
    result = enqueue(cut_off_tasks.crashing_early)
    queue.redeclare(max_attempts=limit)
    handler = TaskHandler(ResultMaintainer("default"), atomic="default")
    attempt = HandlerAttempt(one(queue))
    handler.before_dispatch([attempt])
    with commit_in_progress(queue, result):
        outcome = abort(handler, attempt, HandlerCrashed("It was killed."))
    assert outcome.action is action
    assert not TaskRow.objects.get(pk=result.id).errors


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("has_committed", [True, False])
def test_reader_and_sweeper_without_another_worker(database, worker, enqueue, log, has_committed):
    if has_committed:
        result = enqueue(cut_off_tasks.hooked, log, "crash")
    else:
        result = enqueue(cut_off_tasks.crashing_early)
    lose_worker(worker, database, result)
    assert summary(result) == (
        ["SUCCESSFUL", 1] if has_committed else ["FAILED", 1, WorkerVanished]
    )
    TaskReconciler(database).step()
    assert TaskRow.objects.get(pk=result.id).status == (
        "SUCCESSFUL" if has_committed else "RUNNING"
    )


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("action", ["cancel", "purge"])
def test_lost_attempt_cannot_be_cancelled_or_discarded(
    database, name, worker, enqueue, log, action
):
    queue = database.queue(name)
    queue.redeclare(max_attempts=5)
    result = enqueue(cut_off_tasks.hooked, log, "crash")
    lose_worker(worker, database, result)
    if action == "cancel":
        assert not cancel(result.id)
    else:
        one(queue).ack()
        TaskReconciler(database).step()
    assert TaskRow.objects.get(pk=result.id).status == "SUCCESSFUL"
    assert finished(result).return_value == "receipt"
