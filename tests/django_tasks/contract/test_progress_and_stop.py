"""`report_progress`, `get_progress` and `stop`, and the cleanup of a task at its timeout."""

import logging
import signal
from decimal import Decimal
from fractions import Fraction

import pytest
from django.contrib.auth.models import Group
from django.db import connection, transaction
from django.utils.translation import gettext_lazy

from coordination.django_tasks import (
    TaskCancelled,
    get_progress,
    reencryption,
    report_progress,
    results,
    retry,
    stop,
    watcher,
)
from coordination.django_tasks import progress as saved_progress
from coordination.django_tasks.heartbeats_and_pruning import ResultMaintainer
from coordination.django_tasks.progress import TaskProgress
from coordination.django_tasks.results import WorkerVanished
from coordination.django_tasks.tables import TaskRow
from coordination.django_tasks.task_handler import TaskHandler
from coordination.exceptions import HandlerTimeout, InvalidArgument
from coordination.queues.client import acknowledgements
from coordination.queues.client.activity import activity
from coordination.queues.client.attempt import HandlerAttempt
from coordination.queues.client.execution import process_pool
from coordination.queues.core.types import SettleAction, Settlement
from coordination.queues.stores.companions import with_companion
from tests.support.databases import ALIASES
from tests.support.django_tasks import long_tasks, task_bodies
from tests.support.django_tasks.task_queues import attempt_next, finished, summary
from tests.support.queues.consumption import one
from tests.support.queues.encryption import MARKER, scan_all, use_keys
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

POOLS = ["threads", "processes"]
STOPPED = ["FAILED", 1, TaskCancelled]
WORKING = TaskProgress(done=1, total=2, note="working")
CLEANING_UP = TaskProgress(done=2, total=2, note="cleaning up")


@pytest.fixture
def log(tmp_path):
    return tmp_path / "task.log"


@pytest.fixture
def enqueue(name):
    return lambda task, *args, **kwargs: task.using(queue_name=name).enqueue(*args, **kwargs)


def dispatched(backend, name):
    """Reserve a task as a worker does, without running it."""
    handler = TaskHandler(maintainer := ResultMaintainer(backend.database))
    attempt = HandlerAttempt(one(backend.queue(name)))
    handler.before_dispatch([attempt])
    return handler, maintainer.watcher, attempt


def is_empty(backend, name):
    stats = backend.queue(name).stats()
    return not (stats.held or stats.dead)


@pytest.mark.parametrize("done", [-1, "3", None, True, float("nan"), 10**400, Decimal("sNaN")])
def test_bad_amount_is_rejected(done):
    with pytest.raises(InvalidArgument, match="done must be a number"):
        report_progress(done)


def test_other_bad_arguments_are_rejected():
    with pytest.raises(InvalidArgument, match=r"total must be a number from 0 .* not inf"):
        report_progress(1, total=float("inf"))
    with pytest.raises(InvalidArgument, match="note must be a str, not 7"):
        report_progress(1, note=7)
    for call in (stop, get_progress):
        with pytest.raises(InvalidArgument, match="result_id must be a str"):
            call(7)


def test_report_outside_a_worker_does_nothing(database, django_assert_num_queries):
    with django_assert_num_queries(0):
        report_progress(Decimal("1.5"), total=Fraction(1, 2), note=gettext_lazy("task"))
    assert (get_progress("unknown"), stop("unknown")) == (None, False)


def test_last_report_is_kept_until_the_next_attempt(anywhere, name, enqueue):
    anywhere.queue(name).redeclare(backoff=0.01)
    result = enqueue(long_tasks.counting, "first", "é\0" * 500, fails=True)
    assert get_progress(result.id) is None
    attempt_next(anywhere, name)
    assert get_progress(result.id) == TaskProgress(done=2, total=2, note="é\ufffd" * 100)
    assert summary(result) == ["READY", 1, TaskCancelled]
    attempt_next(anywhere, name)
    assert get_progress(result.id) is None


def test_postponed_attempt_leaves_no_progress(database, name, enqueue):
    result = enqueue(long_tasks.counting, "first", postpones=True)
    attempt_next(database, name)
    assert summary(result) == ["READY", 0]
    assert get_progress(result.id) is None


def test_late_write_does_not_replace_a_newer_report(anywhere, name, enqueue):
    result = enqueue(long_tasks.counting, "first", "last")
    handler, _, attempt = dispatched(anywhere, name)
    handler(attempt)
    saved_progress.save({attempt: (attempt.report[0] - 1, 1, 2, "first")}, using=anywhere.database)
    assert get_progress(result.id).note == "last"


def test_note_is_encrypted(settings, database, name, enqueue):
    use_keys(settings, "a")
    result = enqueue(long_tasks.counting, MARKER)
    attempt_next(database, name)
    stored = TaskRow.objects.get(pk=result.id).progress
    assert (stored["done"], stored["total"], MARKER in str(stored)) == (1, 1, False)
    use_keys(settings, "b")
    assert get_progress(result.id).note.startswith("[encrypted]")
    use_keys(settings, "b", "a")
    own = [each for each in reencryption.locations() if each.name.endswith("database default")]
    scan_all(own, rewrite=True)
    use_keys(settings, "b")
    assert get_progress(result.id).note == MARKER


def test_watcher_queries_only_for_long_tasks_and_new_reports(
    database, name, enqueue, monkeypatch, django_assert_num_queries
):
    result = enqueue(task_bodies.add)
    handler, watching, attempt = dispatched(database, name)
    monkeypatch.setattr(watcher, "SHORT_TASK_S", 600)
    with django_assert_num_queries(0):
        watching.step()
    attempt.set_report((1, 1, 2, "working"))
    watching.step()
    assert get_progress(result.id) == WORKING
    monkeypatch.setattr(watcher, "SHORT_TASK_S", 0)
    with django_assert_num_queries(1):
        watching.step()
    handler.after_settle([attempt])
    with django_assert_num_queries(0):
        watching.step()


@pytest.mark.cases(ci=1)
def test_stop_cancels_a_waiting_task_and_leaves_a_finished_one(anywhere, name, enqueue):
    done = enqueue(task_bodies.add)
    attempt_next(anywhere, name)
    waiting = enqueue(task_bodies.add)
    assert [stop(done.id), stop(waiting.id), stop(waiting.id)] == [False, True, False]
    assert (summary(done), summary(waiting)) == (["SUCCESSFUL", 1], ["FAILED", 0, TaskCancelled])


def test_stop_joins_the_callers_transaction(database, name, enqueue):
    result = enqueue(task_bodies.add)
    dispatched(database, name)
    with transaction.atomic():
        assert stop(result.id)
        transaction.set_rollback(True)
    assert TaskRow.objects.get(pk=result.id).stop_request is None


@pytest.mark.guarantee(name="stopped-tasks")
@pytest.mark.parametrize("ending", ["fail", "postpone", "reject", "exit"])
def test_stopped_task_is_not_retried_whatever_it_raises(database, name, enqueue, ending, caplog):
    result = enqueue(long_tasks.stopped_unawares, ending)
    attempt_next(database, name)
    assert summary(result) == STOPPED
    assert "stop() was called" in result.errors[0].traceback
    assert is_empty(database, name)
    (attempt,) = TaskRow.objects.get(pk=result.id).attempts
    assert (attempt["number"], attempt["next_ms"]) == (1, None)
    assert not [record for record in caplog.records if record.levelno >= logging.WARNING]
    (history,) = [each for each in activity.histories() if name in each.queue]
    assert (list(history.failures), history.refused_ms) == ([], None)


def test_task_that_finishes_anyway_is_successful(anywhere, name, enqueue):
    result = enqueue(long_tasks.stopped_unawares, "return")
    attempt_next(anywhere, name)
    assert summary(result) == ["SUCCESSFUL", 1]


def test_prefetched_task_does_not_start_after_its_release_until_it_is_retried(
    database, name, enqueue
):
    q = database.queue(name)
    result = enqueue(task_bodies.add, 1, 2)
    handler, _, attempt = dispatched(database, name)
    assert stop(result.id)
    release = [Settlement(attempt.delivery.receipt, SettleAction.RELEASE)]
    store = with_companion(q.store, handler.before_settle([attempt], release))
    acknowledgements.try_settle(store, q.declared, release)

    attempt_next(database, name)
    assert summary(result) == ["FAILED", 0, TaskCancelled]
    assert retry(result.id)
    attempt_next(database, name)
    assert finished(result).return_value == 3


def test_stop_between_the_read_and_the_write_of_a_start_prevents_it(
    database, name, enqueue, monkeypatch
):
    result = enqueue(task_bodies.add)
    _, _, abandoned = dispatched(database, name)
    abandoned.delivery.nack(delay=0)
    mark_started = results.mark_started

    def stop_first(*args, **kwargs):
        assert stop(result.id)
        mark_started(*args, **kwargs)

    monkeypatch.setattr(results, "mark_started", stop_first)
    attempt_next(database, name)
    assert summary(result) == ["FAILED", 1, WorkerVanished, TaskCancelled]


def test_atomic_task_that_has_committed_stays_successful_after_a_crash(
    database, name, worker, enqueue
):
    database.queue(name).redeclare(visibility=2)
    result = enqueue(task_bodies.once, name)
    assert worker(database, atomic="default").wait() != 0
    assert stop(result.id)
    worker(database, atomic="default")
    assert finished(result).return_value == name


@pytest.mark.guarantee(name="stopped-tasks")
@pytest.mark.parametrize(
    "pool", [pytest.param("threads", marks=pytest.mark.cases(quick="all")), "processes"]
)
@pytest.mark.parametrize(
    ("task", "seen"),
    [(long_tasks.reporting, "TaskCancelled"), (long_tasks.areporting, "CancelledError")],
    ids=["sync", "async"],
)
def test_running_task_is_stopped_and_rolled_back(
    database, name, worker, enqueue, log, pool, task, seen
):
    result = enqueue(task, str(log))
    worker(database, pool=pool, atomic="default", concurrency=1)
    assert until(lambda: get_progress(result.id)) == WORKING
    assert stop(result.id)
    assert summary(finished(result)) == STOPPED
    assert (log.read_text().split(), get_progress(result.id)) == ([seen], CLEANING_UP)
    assert not Group.objects.filter(name="written").exists()
    assert finished(enqueue(task_bodies.add, 1)).return_value == 1
    until(lambda: is_empty(database, name))


@pytest.mark.cases(ci=1)
def test_task_is_stopped_on_every_store(every_store, name, worker, enqueue, log):
    result = enqueue(long_tasks.reporting, str(log))
    worker(every_store)
    until(lambda: get_progress(result.id))
    assert stop(result.id)
    assert summary(finished(result)) == STOPPED
    until(lambda: is_empty(every_store, name))


def test_child_is_stopped_in_a_query_and_can_use_its_database(database, worker, enqueue):
    result = enqueue(long_tasks.querying)
    worker(database, pool="processes")
    until(lambda: get_progress(result.id))
    assert stop(result.id)
    assert summary(finished(result)) == STOPPED
    assert Group.objects.filter(name="cleaned up").exists()
    with connection.cursor() as cursor:
        cursor.execute("SELECT 1 FROM pg_stat_activity WHERE query = 'SELECT pg_sleep(600)'")
        assert not cursor.fetchall()


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("options", [{"pool": "processes"}, {"timeout": 4}], ids=POOLS[::-1])
def test_task_that_ignores_its_stop_is_not_retried_after_the_kill_or_the_timeout(
    database, name, worker, enqueue, monkeypatch, options
):
    monkeypatch.setattr(process_pool, "GRACE_S", 1)
    result = enqueue(long_tasks.stubborn)
    worker(database, **options)
    until(lambda: get_progress(result.id))
    assert stop(result.id)
    assert summary(finished(result)) == STOPPED
    assert get_progress(result.id).done == (2 if "pool" in options else 1)
    until(lambda: is_empty(database, name))


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("max_attempts", [1, 5])
def test_stopped_task_is_not_retried_after_its_worker_is_killed(
    database, name, worker, enqueue, max_attempts
):
    database.queue(name).redeclare(visibility=2, max_attempts=max_attempts)
    result = enqueue(long_tasks.stubborn)
    killed = worker(database)
    until(lambda: get_progress(result.id))
    assert stop(result.id)
    killed.kill()
    worker(database)
    assert summary(finished(result)) == ["FAILED", 1, WorkerVanished, TaskCancelled]
    assert get_progress(result.id).done == 1


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("pool", POOLS)
@pytest.mark.parametrize(
    ("task", "seen"),
    [(long_tasks.timed, "HandlerTimeout"), (long_tasks.atimed, "CancelledError")],
    ids=["sync", "async"],
)
def test_own_timeout_is_raised_inside_the_task(
    database, name, worker, enqueue, log, pool, task, seen
):
    database.queue(name).redeclare(max_attempts=1)
    result = enqueue(task, str(log))
    worker(database, pool=pool)
    assert summary(finished(result)) == ["FAILED", 1, HandlerTimeout]
    assert "timeout of 0.5 s" in result.errors[0].traceback
    assert until(lambda: log.exists() and log.read_text().split()) == [seen]


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("pool", POOLS)
def test_own_timeout_may_exceed_the_queues(database, worker, enqueue, pool):
    result = enqueue(long_tasks.patient)
    worker(database, pool=pool, timeout=long_tasks.OWN_TIMEOUT_S)
    assert summary(finished(result)) == ["SUCCESSFUL", 1]


def test_stuck_thread_does_not_block_the_exit_but_a_tasks_own_thread_does(
    database, name, worker, enqueue, log
):
    database.queue(name).redeclare(max_attempts=1)
    stuck = enqueue(long_tasks.slow_to_clean_up, str(log))
    starts_daemons = enqueue(long_tasks.patient)
    agent = worker(database)
    assert summary(finished(stuck)) == ["FAILED", 1, HandlerTimeout]
    assert finished(starts_daemons).return_value is False
    agent.send(signal.SIGTERM)
    assert agent.wait() == 0


def test_retry_waits_for_the_cleanup_in_the_child(database, name, worker, enqueue, log):
    database.queue(name).redeclare(max_attempts=2, backoff=0.01)
    result = enqueue(long_tasks.slow_to_clean_up, str(log))
    worker(database, pool="processes", concurrency=2)
    assert summary(finished(result)) == ["FAILED", 2, HandlerTimeout, HandlerTimeout]
    assert log.read_text().split() == ["start", "end", "start", "end"]
