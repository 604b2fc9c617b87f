"""A group's final step is enqueued exactly once, after every part has ended."""

import signal
from datetime import timedelta
from functools import partial

import psutil
import pytest
from django.db import connection, transaction
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from coordination.django_tasks import cancel, enqueue_many, retry, stop
from coordination.django_tasks.follow_ups import group_sweeper, groups
from coordination.django_tasks.follow_ups.tables import TaskGroup, TaskPart
from coordination.django_tasks.reconciliation import overdue_tasks
from coordination.django_tasks.tables import TaskRow
from tests.support.databases import ALIASES
from tests.support.django_tasks.follow_up_tasks import lose_worker, sweep
from tests.support.django_tasks.task_queues import attempt_next, finished, fork_until
from tests.support.threads import at_once
from tests.support.waiting import until

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=ALIASES),
    pytest.mark.cases(oldest=1),
]

RETURN, RAISE = ("return",), ("raise",)


def advance(backend, *results):
    """Note the endings of parts, as a worker's thread does."""
    group = TaskGroup.objects.using(backend.database).get()
    groups.advance({(backend.database, group.pk): [result.id for result in results]})


@pytest.mark.cases(quick="all")
@pytest.mark.guarantee(name="task-follow-ups")
def test_final_step_follows_the_last_part_once(every_store, name, declare, after):
    task = declare(max_attempts=2, backoff=0)
    enqueue_many(task, [RETURN, RAISE, RETURN], then=after.finish, then_kwargs={"album": "\0"})
    for _ in range(4):
        sweep(every_store)
        assert after.arguments() == []
        attempt_next(every_store, name)
    sweep(every_store)
    sweep(every_store)

    assert after.arguments() == [{"album": "\0", "succeeded": 2, "failed": 1}]
    attempt_next(every_store, after.name)
    assert after.results()[0].return_value == [2, 1]


@pytest.mark.cases(ci=1)
def test_worker_needs_no_sweeper_whatever_ends_the_parts(every_store, name, declare, after, worker):
    task = declare(max_attempts=1, timeout=1)
    calls = [RETURN, RAISE, ("die",), ("hang",), RETURN, RETURN]
    *_, cancelled, stopped = enqueue_many(task, calls, then=after.finish)
    assert cancel(cancelled.id)
    assert stop(stopped.id)
    worker(every_store, pool="processes", concurrency=2)

    assert until(after.counts) == [(1, 5)]


def test_group_without_parts_finishes_at_once(every_store, declare, after):
    assert enqueue_many(declare(), iter(()), then=after.finish) == []
    assert after.counts() == [(0, 0)]


def test_final_step_follows_using(anywhere, declare, after):
    later = timezone.now() + timedelta(hours=1)
    (only,) = enqueue_many(declare(), [()], then=after.finish.using(priority=9, run_after=later))
    cancel(only.id)

    (result,) = after.results()
    assert (result.task.priority, result.task.run_after) == (9, later)
    assert after.queue.stats().delayed == 1


@pytest.mark.cases(ci=1)
def test_purged_parts_count_as_failed(every_store, name, declare, after):
    enqueue_many(declare(), [RETURN] * 3, then=after.finish)
    attempt_next(every_store, name)
    until(lambda: every_store.queue(name).stats().ready == 2)
    every_store.queue(name).purge()

    assert until(lambda: sweep(every_store) or after.counts()) == [(1, 2)]


def test_part_of_a_killed_worker_ends_although_its_message_is_gone(
    anywhere, name, declare, after, worker, monkeypatch
):
    monkeypatch.setattr(overdue_tasks, "REVIVAL_S", 0)
    q = anywhere.queue(name)
    (only,) = enqueue_many(declare(max_attempts=1), [("die",)], then=after.finish)
    worker(anywhere).wait()
    lose_worker(anywhere)
    sweep(anywhere)
    assert after.counts() == []

    q.ack([TaskRow.objects.using(anywhere.database).get(pk=only.id).receipt])
    sweep(anywhere)
    assert after.counts() == [(0, 1)]


@pytest.mark.cases(ci=1)
def test_joined_unique_task_is_a_part_of_each_group(anywhere, name, declare, after):
    task = declare(unique="{value}")
    task.enqueue(value=1)
    enqueue_many(task, [{"value": 1}, {"value": 1}], then=after.finish)
    enqueue_many(task, [{"value": 1}, {"value": 2}, {"value": 2}], then=after.finish)

    for expected in ([], [(2, 0)]):
        sweep(anywhere)
        assert after.counts() == expected
        attempt_next(anywhere, name)
    sweep(anywhere)
    assert after.counts() == [(2, 0), (3, 0)]


def test_part_that_is_retried_in_time_is_awaited_again(anywhere, name, declare, after):
    first, second = enqueue_many(declare(), [RETURN, RETURN], then=after.finish)
    assert cancel(first.id)
    assert retry(first.id)
    attempt_next(anywhere, name)
    advance(anywhere, second)
    assert after.counts() == []

    attempt_next(anywhere, name)
    advance(anywhere, first)
    assert after.counts() == [(2, 0)]


def test_later_retry_of_a_part_changes_nothing(anywhere, name, declare, after):
    (only,) = enqueue_many(declare(), [RETURN], then=after.finish)
    assert cancel(only.id)
    assert retry(only.id)
    attempt_next(anywhere, name)
    advance(anywhere, only)
    sweep(anywhere)

    assert finished(only).status == "SUCCESSFUL"
    assert after.counts() == [(0, 1)]


def test_rolled_back_cancel_ends_no_part(database, declare, after):
    (only,) = enqueue_many(declare(), [RETURN], then=after.finish)
    with transaction.atomic():
        assert cancel(only.id)
        transaction.set_rollback(True)
    sweep(database)

    assert after.counts() == []


def test_outcomes_outlast_the_results_and_the_group_is_pruned_last(anywhere, name, declare, after):
    using = anywhere.database
    enqueue_many(declare(), [RETURN, RETURN], then=after.finish)
    attempt_next(anywhere, name)
    sweep(anywhere)
    TaskRow.objects.using(using).all().delete()
    sweep(anywhere)
    assert after.counts() == []  # a row may be yet to come

    TaskGroup.objects.using(using).update(prunable_at=timezone.now())
    sweep(anywhere)
    assert after.counts() == [(1, 1)]

    TaskGroup.objects.using(using).update(check_at=timezone.now())
    group_sweeper.step(using)
    assert not TaskGroup.objects.using(using).exists()
    assert not TaskPart.objects.using(using).exists()


def test_sweeper_reaches_the_parts_behind_many_pending_ones(
    database, name, declare, after, monkeypatch
):
    monkeypatch.setattr(groups, "PAGE", 2)
    monkeypatch.setattr(group_sweeper, "PAGES_MAX", 1)
    results = enqueue_many(declare(), [RETURN] * 6, then=after.finish)
    TaskRow.objects.filter(pk=results[-1].id).update(status="SUCCESSFUL")
    for _ in range(3):
        sweep(database)
    assert TaskPart.objects.filter(outcome=0).count() == 5

    attempt_next(database, name, count=6)
    assert until(lambda: sweep(database) or after.counts()) == [(6, 0)]


@pytest.mark.guarantee(name="task-follow-ups")
@pytest.mark.cases(quick="all")
def test_last_parts_that_end_at_once_enqueue_one_final_step(anywhere, name, declare, after):
    results = enqueue_many(declare(), [RETURN] * 4, then=after.finish)
    attempt_next(anywhere, name, count=4)
    at_once(*(partial(advance, anywhere, result) for result in results))

    assert after.counts() == [(4, 0)]


@pytest.mark.guarantee(name="task-follow-ups")
def test_stalled_process_does_not_repeat_the_final_step(anywhere, name, declare, after, tmp_path):
    (only,) = enqueue_many(declare(), [RETURN], then=after.finish)
    attempt_next(anywhere, name)
    call = partial(advance, anywhere, only)
    stalled = fork_until("task.group.before", call, tmp_path, signal.SIGSTOP)
    until(lambda: psutil.Process(stalled.pid).status() == psutil.STATUS_STOPPED)
    sweep(anywhere)
    stalled.send(signal.SIGCONT)

    assert stalled.wait() == 0
    assert after.counts() == [(1, 0)]


@pytest.mark.guarantee(name="task-follow-ups")
@pytest.mark.parametrize("point", ["task.group.before", "task.group.after"])
def test_kill_around_the_final_step(every_store, name, declare, after, tmp_path, point):
    (only,) = enqueue_many(declare(), [RETURN], then=after.finish)
    attempt_next(every_store, name)
    fork_until(point, partial(advance, every_store, only), tmp_path).wait()
    sweep(every_store)

    assert after.counts() == [(1, 0)]


def test_refused_final_step_waits_and_holds_up_no_other(database, name, declare, after):
    task = declare()
    after.queue.pause()
    enqueue_many(task, [RETURN], then=after.finish)
    enqueue_many(task, [RETURN], then=after.finish.using(queue_name=name))
    attempt_next(database, name, count=2)
    sweep(database)
    assert (after.counts(), database.queue(name).stats().ready) == ([], 1)

    after.queue.resume()
    sweep(database)
    assert after.counts() == [(1, 0)]


def test_part_waits_neither_for_its_group_nor_for_another_part(database, name, declare, after):
    first, second = enqueue_many(declare(), [RETURN, RETURN], then=after.finish)
    with transaction.atomic():
        TaskGroup.objects.select_for_update().get()
        TaskPart.objects.select_for_update().get(task_id=second.id)
        TaskRow.objects.select_for_update().get(pk=second.id)
        at_once(lambda: attempt_next(database, name) or advance(database, first))

    assert TaskPart.objects.get(task_id=first.id).outcome == 1


def test_groups_that_only_wait_share_their_statements(database, declare, after):
    task = declare().using(run_after=timezone.now() + timedelta(hours=1))

    def statements_after_adding(count):
        for _ in range(count):
            enqueue_many(task, [RETURN] * 2, then=after.finish)
        long_ago = timezone.now() - timedelta(minutes=10)
        TaskGroup.objects.update(check_at=long_ago, created_at=long_ago)
        with CaptureQueriesContext(connection) as queries:
            group_sweeper.step("default")
        assert not TaskGroup.objects.filter(check_at__lte=timezone.now()).exists()
        return len(queries)

    for_one = statements_after_adding(1)

    assert statements_after_adding(30) <= for_one


def test_sweeper_finishes_a_group_among_those_that_wait(anywhere, declare, after):
    task = declare().using(run_after=timezone.now() + timedelta(hours=1))
    _, ended, half_ended = (enqueue_many(task, [RETURN] * 2, then=after.finish) for _ in range(3))
    ids = [result.id for result in (*ended, half_ended[1])]
    # As after a cancel whose caller was killed at the commit.
    TaskRow.objects.using(anywhere.database).filter(pk__in=ids).update(status="FAILED")
    sweep(anywhere)

    assert after.counts() == [(0, 2)]
    assert TaskPart.objects.using(anywhere.database).filter(outcome=0).count() == 3
