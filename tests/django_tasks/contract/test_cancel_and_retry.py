"""`cancel` and `retry`, and the results of tasks whose messages are gone."""

import signal
from datetime import timedelta

import pytest
from django.contrib.auth.models import Group
from django.db import OperationalError, connections, transaction
from django.utils import timezone

from coordination import queue
from coordination.django_tasks import (
    TaskCancelled,
    TaskDeadLettered,
    TaskDiscarded,
    cancel,
    retry,
    task_handler,
)
from coordination.django_tasks.heartbeats_and_pruning import ResultMaintainer
from coordination.django_tasks.reconciliation.reconciler import TaskReconciler
from coordination.django_tasks.results import WorkerVanished
from coordination.django_tasks.tables import TaskRow
from coordination.exceptions import InvalidArgument, QueueFull
from coordination.models import Event
from coordination.queues import operations
from coordination.queues.bulk.signals import messages_moved
from coordination.queues.bulk.tables import BulkAction
from coordination.queues.client.attempt import HandlerAttempt
from coordination.queues.outbox import relay
from tests.support.databases import ALIASES
from tests.support.django_tasks import task_bodies
from tests.support.django_tasks.task_queues import finished, fork_until
from tests.support.queues.consumption import one
from tests.support.threads import at_once
from tests.support.waiting import until

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=ALIASES),
    pytest.mark.cases(oldest=1),
]

DAY = timedelta(days=1)


@pytest.fixture
def add(name):
    return lambda *numbers, **options: task_bodies.add.using(queue_name=name, **options).enqueue(
        *numbers
    )


def handler_of(backend, **options):
    return task_handler.TaskHandler(ResultMaintainer(backend.database), **options)


def run(backend, delivery, **options):
    try:
        handler_of(backend, **options)(HandlerAttempt(delivery))
    except ValueError as error:
        delivery.nack(delay=0, error=error)
    else:
        delivery.ack()


def state(result):
    result.refresh()
    return [result.status, *(error.exception_class for error in result.errors)]


def rows(backend):
    return TaskRow.objects.using(backend.database)


def reconcile_until(backend, condition):
    reconciler = TaskReconciler(backend)
    until(lambda: reconciler.step() or condition())


def test_cancel_finishes_a_scheduled_task_and_retry_schedules_it_again(anywhere, name, add):
    result = add(run_after=timezone.now() + DAY)
    assert not retry(result.id)

    assert cancel(result.id) is True
    assert cancel(result.id) is False
    assert state(result) == ["FAILED", TaskCancelled]
    assert result.finished_at
    assert anywhere.queue(name).stats().held == 0
    assert not rows(anywhere).get().has_obsolete_message

    assert retry(result.id) is True
    assert state(result) == ["READY", TaskCancelled]
    assert anywhere.queue(name).stats().delayed == 1


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("is_retried", [False, True])
def test_message_that_was_reserved_before_the_cancel_never_runs(every_store, name, add, is_retried):
    result = add(1, 2)
    delivery = one(every_store.queue(name))
    assert cancel(result.id)
    assert not is_retried or retry(result.id)
    rows(every_store).update(forget_at=timezone.now() - DAY)
    ResultMaintainer(every_store.database).step()

    handler_of(every_store).before_dispatch([HandlerAttempt(delivery)])
    run(every_store, delivery)

    assert state(result) == ["READY" if is_retried else "FAILED", TaskCancelled]
    assert result.attempts == 0
    reconcile_until(every_store, lambda: not rows(every_store).get().has_obsolete_message)


@pytest.mark.cases(ci=1)
def test_retry_keeps_the_id_gives_new_attempts_and_deletes_the_dead_letter(every_store, name):
    q = every_store.queue(name)
    q.redeclare(max_attempts=1)
    result = task_bodies.third_time.using(queue_name=name).enqueue("export")
    for _ in range(2):
        run(every_store, one(q))
        until(lambda: q.stats().dead == 1)
        assert not cancel(result.id)
        assert sorted(at_once(*[lambda: retry(result.id)] * 3)) == [False, False, True]
        reconcile_until(every_store, lambda: q.stats().dead == 0)
    run(every_store, one(q))

    assert state(result) == ["SUCCESSFUL", ValueError, ValueError]
    assert rows(every_store).count() == 1
    assert not retry(result.id)
    assert not cancel(result.id)


def test_task_that_waits_for_its_next_attempt_can_be_cancelled(anywhere, name):
    result = task_bodies.third_time.using(queue_name=name).enqueue("export")
    run(anywhere, one(anywhere.queue(name)))

    assert cancel(result.id)
    assert state(result) == ["FAILED", ValueError, TaskCancelled]


def test_both_calls_roll_back_with_the_transaction(anywhere, name, add):
    waiting = add()
    cancelled = add()
    cancel(cancelled.id)
    with transaction.atomic(using=anywhere.database):
        assert cancel(waiting.id)
        assert retry(cancelled.id)
        transaction.set_rollback(True, using=anywhere.database)

    assert state(waiting) == ["READY"]
    assert state(cancelled) == ["FAILED", TaskCancelled]
    assert [message.id for message in anywhere.queue(name).peek()] == [waiting.id]


def test_cancel_is_not_recorded_as_an_operators_purge(database, add):
    cancel(add().id)

    event = Event.objects.get(kind="message.purged")
    assert not event.actor
    assert not (event.data.get("said") or {}).get("actor")


def test_retry_into_a_full_queue_changes_nothing(database, name, add):
    database.queue(name).redeclare(max_length=1)
    result = add()
    cancel(result.id)
    add()

    with pytest.raises(QueueFull):
        retry(result.id)
    assert state(result) == ["FAILED", TaskCancelled]


def test_running_task_is_cancelled_only_once_its_worker_is_lost(database, name, add, monkeypatch):
    result = add()
    delivery = one(database.queue(name))
    handler = handler_of(database)
    frozen = HandlerAttempt(delivery)
    handler.before_dispatch([frozen])
    assert not cancel(result.id)

    rows(database).update(heard_until=timezone.now() - DAY)
    monkeypatch.setattr(task_handler, "BATCH_START_AGE_MAX_S", 0)
    assert cancel(result.id)
    handler(frozen)  # the worker was only frozen

    assert frozen.attachment.success is None
    assert state(result) == ["FAILED", WorkerVanished, TaskCancelled]
    assert "may not have started" in result.errors[0].traceback


def test_retry_does_not_repeat_an_atomic_effect(database, name, worker):
    database.queue(name).redeclare(max_attempts=1)
    result = task_bodies.once.using(queue_name=name).enqueue(name)
    assert worker(database, atomic=True).wait() == -signal.SIGKILL
    rows(database).update(heard_until=timezone.now() - DAY)

    assert retry(result.id)
    worker(database, atomic=True)

    assert finished(result).return_value == name
    assert Group.objects.filter(name__startswith=name).count() == 1


@pytest.mark.parametrize("call", [cancel, retry])
def test_unknown_id_has_no_effect_and_a_result_is_rejected(database, add, call):
    assert not any(call(id_) for id_ in ("", "unknown", "\0", "\ud800", "x" * 1000))
    with pytest.raises(InvalidArgument, match="Pass the result's `id`"):
        call(add())


@pytest.mark.cases(ci=1)
def test_cancel_races_workers(every_store, name, worker, tmp_path):
    log = tmp_path / "started"
    task = task_bodies.noted.using(queue_name=name)
    results = [task.enqueue(str(log), number) for number in range(2)]
    cancelled = {0: cancel(results[0].id)}
    worker(every_store)
    worker(every_store)
    finished(results[1])

    for first in range(2, 82, 8):
        numbers = range(first, first + 8)
        with transaction.atomic(using=every_store.database):
            results += [task.enqueue(str(log), number) for number in numbers]
        cancelled |= {number: cancel(results[number].id) for number in reversed(numbers)}

    def started():
        return sorted(map(int, log.read_text().split()))

    kept = [number for number in range(82) if not cancelled.get(number)]
    assert [n for n in range(82) if finished(results[n]).status == "SUCCESSFUL"] == kept
    reconcile_until(every_store, lambda: not rows(every_store).filter(has_obsolete_message=True))
    assert started() == kept

    assert [retry(result.id) for result in results] == [n not in kept for n in range(82)]
    assert {finished(result).status for result in results} == {"SUCCESSFUL"}
    assert started() == list(range(82))


@pytest.mark.parametrize("point", ["task.change.before", "task.change.after"])
def test_killed_cancel_changes_all_or_nothing(anywhere, name, add, tmp_path, point):
    result = add(run_after=timezone.now() + DAY)
    fork_until(point, lambda: cancel(result.id), tmp_path).wait()
    TaskReconciler(anywhere).step()

    expected = ["READY", 1] if point.endswith("before") else ["FAILED", TaskCancelled, 0]
    assert [*state(result), anywhere.queue(name).stats().held] == expected


def test_purged_task_ends_and_can_be_retried(every_store, name, add):
    q = every_store.queue(name)
    reconciler = TaskReconciler(every_store)
    purged = add(1)
    kept = add(2)
    reconciler.step()
    assert q.purge(limit=1) == 1
    reconciler.step()
    reconciler.step()  # RabbitMQ needs a second look

    assert state(purged) == ["FAILED", TaskDiscarded]
    assert state(kept) == ["READY"]
    assert retry(purged.id)
    for _ in range(2):
        run(every_store, one(q))
    assert finished(purged).return_value == 1


def test_task_whose_message_vanished_without_a_trace_ends(every_store, name, add):
    result = add()
    run(every_store, one(every_store.queue(name)))
    rows(every_store).update(id="lost", status="READY", finished_at=None)

    reconcile_until(every_store, lambda: every_store.get_result("lost").is_finished)
    assert state(result.task.get_result("lost")) == ["FAILED", TaskDiscarded]


def test_task_that_became_a_dead_letter_without_starting_ends(every_store, name, add):
    result = add()
    q = every_store.queue(name)
    one(q).reject(error="its key is missing")
    until(lambda: q.stats().dead)

    reconcile_until(every_store, lambda: state(result) != ["READY"])
    assert state(result) == ["FAILED", TaskDeadLettered]


def test_task_that_waits_for_longer_than_the_history_can_be_cancelled(anywhere, add):
    result = add()
    rows(anywhere).update(forget_at=timezone.now())
    TaskReconciler(anywhere).step()
    ResultMaintainer(anywhere.database).step()

    assert cancel(result.id)


def test_purged_task_ends_while_another_database_is_down(database, name, add):
    def fail(*_):
        raise OperationalError("down")

    result = add()
    database.queue(name).purge()
    with connections["bank_b"].execute_wrapper(fail):
        TaskReconciler(database).step()

    assert state(result) == ["FAILED", TaskDiscarded]


def test_discarded_task_runs_if_its_message_returns(database, name, add):
    result = add(1)
    q = database.queue(name)
    q.move(f"{q.name}-2")
    TaskReconciler(database).step()
    assert state(result) == ["READY"]

    database.queue(f"{name}-2").move(name)
    TaskReconciler(database).step()
    assert state(result) == ["FAILED", TaskDiscarded]

    queue(name, using=database.store).move(q.name)
    run(database, one(q))
    assert finished(result).return_value == 1
    assert not rows(database).get().is_cancelled
    assert not result.errors


@pytest.mark.parametrize("store", ["redis", "rabbitmq"])
def test_task_in_the_outbox_or_in_flight_is_not_discarded(
    request, backend, store, name, add, monkeypatch
):
    configured = backend(request.getfixturevalue(f"{store}_queues"))
    reserved = add()
    delivery = one(configured.queue(name))
    monkeypatch.setattr(relay, "relay", lambda *_: 0)  # as if the process died after its commit
    with transaction.atomic():
        unsent = add()
    reconciler = TaskReconciler(configured)

    for _ in range(3):
        reconciler.step()
    assert state(reserved) == state(unsent) == ["READY"]

    run(configured, delivery)
    for _ in range(3):
        reconciler.step()
    assert state(unsent) == ["READY"]


def dead_lettered(backend, name):
    q = backend.queue(name)
    q.redeclare(max_attempts=1)
    dead = q.stats().dead
    result = task_bodies.third_time.using(queue_name=name).enqueue("export")
    run(backend, one(q))
    until(lambda: q.stats().dead > dead)
    return result


def test_redriven_task_is_cancelled_although_its_row_missed_the_redrive(
    every_store, name, monkeypatch
):
    monkeypatch.setattr(messages_moved, "receivers", [])
    redriven = dead_lettered(every_store, name)
    dead = dead_lettered(every_store, name)
    assert every_store.queue(name).redrive(limit=1) == 1
    until(lambda: every_store.queue(name).stats().ready)

    assert not cancel(dead.id)
    assert cancel(redriven.id)
    for delivery in every_store.queue(name).reserve():
        run(every_store, delivery)
    assert state(redriven) == ["FAILED", ValueError, TaskCancelled]


def test_redriven_task_waits_again(anywhere, name):
    redriven = dead_lettered(anywhere, name)
    dead = dead_lettered(anywhere, name)
    anywhere.queue(name).redrive(limit=1)

    assert state(redriven) == ["READY", ValueError]
    assert state(dead) == ["FAILED", ValueError]
    assert cancel(redriven.id)
    assert anywhere.queue(name).stats().held == 0


def test_purged_task_that_has_run_ends_with_its_own_error(database, name):
    result = task_bodies.third_time.using(queue_name=name).enqueue("export")
    run(database, one(database.queue(name)))
    database.queue(name).purge()
    TaskReconciler(database).step()

    assert state(result) == ["FAILED", ValueError]


def test_task_that_an_operator_redrives_waits_again(database, name):
    result = dead_lettered(database, name)
    place = operations.QueueRef(store=database.store, name=f"tasks.{name}")
    request = operations.BulkRequest(op=name, verb=BulkAction.REDRIVE, place=place, at_most=1)
    operations.start_bulk(request, actor="ada", reason="the fault is fixed")

    assert state(result) == ["READY", ValueError]
