"""The task worker's batches, its connections, and its options."""

import signal
from concurrent.futures import ThreadPoolExecutor
from copy import copy

import pytest
from django.contrib.auth.models import Group
from django.db import transaction

from coordination.django_tasks import batched_results, task_handler
from coordination.django_tasks.backend_options import worker_options
from coordination.django_tasks.framework import task_finished
from coordination.django_tasks.tables import TaskRow
from coordination.exceptions import OutcomeUnknown
from coordination.queues.client.attempt import HandlerAttempt
from coordination.queues.core.types import SettleAction, Settlement
from tests.support.connections.pool_statements import interrupt_once
from tests.support.databases import ALIASES
from tests.support.django_tasks import task_bodies
from tests.support.django_tasks.task_queues import (
    finished,
)
from tests.support.queues.consumption import one
from tests.support.waiting import pass_time, until

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


def test_enqueue_is_one_statement(database, name, statements, django_assert_num_queries):
    add = task_bodies.add.using(queue_name=name)
    add.enqueue()
    statements.clear()
    with django_assert_num_queries(0):
        result = add.enqueue(1, 2)
    assert sum("concord_queue_declare" not in each for each in statements) == 1
    with transaction.atomic(), django_assert_num_queries(0):
        add.enqueue("rolled back")
        transaction.set_rollback(True)
    assert (TaskRow.objects.count(), add.get_result(result.id).args) == (2, [1, 2])


def test_batch_from_redis_takes_two_statements_and_a_release_undoes_its_start(
    backend, redis_queues, name, statements, django_assert_num_queries
):
    q = backend(redis_queues).queue(name)
    results = [task_bodies.add.using(queue_name=name).enqueue(number) for number in range(20)]
    handler = task_handler.TaskHandler(task_handler.ResultMaintainer("default"))
    *batch, unstarted = attempts = [HandlerAttempt(delivery) for delivery in q.reserve(20)]
    statements.clear()
    with django_assert_num_queries(0):
        handler.before_dispatch(attempts)
        for each in batch:
            handler(each)
        handler.before_settle(
            batch, [Settlement(each.delivery.receipt, SettleAction.ACK) for each in batch]
        )
    assert sum("concord_task" in each for each in statements) == 2
    assert TaskRow.objects.get(pk=unstarted.delivery.id).status == "RUNNING"
    handler.before_settle(
        [unstarted], [Settlement(unstarted.delivery.receipt, SettleAction.RELEASE)]
    )
    for each in results:
        each.refresh()
    assert [each.return_value for each in results[:-1]] == list(range(19))
    assert {each.attempts for each in results[:-1]} == {1}
    assert (results[-1].status, results[-1].attempts, results[-1].started_at) == ("READY", 0, None)


def test_receiver_of_task_finished_finds_the_result_saved(database, name):
    task_bodies.add.using(queue_name=name).enqueue(1)
    handler = task_handler.TaskHandler(task_handler.ResultMaintainer("default"))
    attempt = HandlerAttempt(one(database.queue(name)))
    seen = []

    def receiver(task_result, **_):
        seen.append(TaskRow.objects.get(pk=task_result.id).status)

    task_finished.connect(receiver)
    try:
        handler.before_dispatch([attempt])
        handler(attempt)
    finally:
        task_finished.disconnect(receiver)
    assert seen == ["SUCCESSFUL"]


@pytest.fixture
def heard():
    """The id and return value of each `task_finished`."""
    seen = []

    def receiver(task_result, **_):
        seen.append((task_result.id, task_result.return_value))

    task_finished.connect(receiver)
    yield seen
    task_finished.disconnect(receiver)


def dispatched(backend, name, *values):
    """Enqueue a task that returns each value, and return a handler with their attempts."""
    for value in values:
        task_bodies.echo.using(queue_name=name).enqueue(value)
    handler = task_handler.TaskHandler(task_handler.ResultMaintainer("default"))
    attempts = [HandlerAttempt(each) for each in backend.queue(name).reserve(len(values))]
    handler.before_dispatch(attempts)
    return handler, attempts


def test_large_results_travel_with_the_acks(database, name, django_assert_num_queries):
    values = ['"é\\' * 10_000, [{"id": number, "price": 0.5} for number in range(500)], None]
    handler, attempts = dispatched(database, name, *values)

    with django_assert_num_queries(0):
        for each in attempts:
            handler(each)

    acks = [Settlement(each.delivery.receipt, SettleAction.ACK) for each in attempts]
    batched_results.finish_separately(handler.before_settle(attempts, acks), using="default")
    assert [database.get_result(each.delivery.id).return_value for each in attempts] == values
    assert [handler.ack_bytes(each) > 10_000 for each in attempts] == [True, True, False]


def test_threads_share_the_statement_before_task_finished(database, name, heard, monkeypatch):
    handler, (first, *others) = dispatched(database, name, *range(6))
    saves, batches = handler._maintainer.saves, []
    save_batch = saves._call_all

    def slowly(successes):
        batches.append(len(successes))
        if len(batches) == 1:
            running.extend(threads.submit(handler, each) for each in others)
            until(lambda: len(saves._waiting) == 5)
        return save_batch(successes)

    monkeypatch.setattr(saves, "_call_all", slowly)
    with ThreadPoolExecutor(5) as threads:
        running = []
        handler(first)

    assert [each.exception() for each in running] == [None] * 5
    assert batches == [1, 5]
    assert sorted(heard) == sorted(TaskRow.objects.values_list("id", "value"))


def test_task_finished_is_sent_once_after_a_lost_reply_and_a_second_success(
    database, name, heard, monkeypatch
):
    def lose_reply():
        raise OutcomeUnknown("no reply")

    handler, (attempt,) = dispatched(database, name, 7)
    second = HandlerAttempt(attempt.delivery)
    second.attachment = copy(attempt.attachment)
    interrupt_once(monkeypatch, "concord_task_finish", after=lose_reply)

    handler(attempt)
    assert heard == [(attempt.delivery.id, 7)]
    handler(second)
    assert heard == [(attempt.delivery.id, 7)]


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("pool", ["threads", "processes"])
def test_atomic_task_that_is_killed_after_its_commit_keeps_its_effect_and_value(
    anywhere, name, worker, pool
):
    anywhere.queue(name).redeclare(visibility=1)
    result = task_bodies.once.using(queue_name=name).enqueue(name)
    first = worker(anywhere, atomic=True, pool=pool)
    if pool == "threads":
        assert first.wait() == -signal.SIGKILL
        worker(anywhere, atomic=True)
    assert finished(result).return_value == name
    assert [each.name for each in Group.objects.filter(name__startswith=name)] == [f"{name} 1"]


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("pool", ["threads", "processes"])
def test_task_fails_at_its_timeout(database, name, worker, pool):
    database.queue(name).redeclare(max_attempts=1)
    result = task_bodies.endless.using(queue_name=name).enqueue()
    agent = worker(database, timeout=3, pool=pool)
    (error,) = finished(result).errors
    assert error.exception_class_path == "coordination.exceptions.HandlerTimeout"
    assert "in endless" in error.traceback
    agent.send(signal.SIGTERM)
    assert agent.wait() == 0


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("pool", ["threads", "processes"])
def test_recording_a_failure_does_not_count_towards_the_timeout(database, name, worker, pool):
    def report_slowly(**_):
        pass_time(4)

    database.queue(name).redeclare(max_attempts=1)
    task_bodies.third_time.using(queue_name=name).enqueue("export")
    task_finished.connect(report_slowly)
    try:
        worker(database, timeout=3, pool=pool)
    finally:
        task_finished.disconnect(report_slowly)

    (letter,) = until(database.queue(f"{name}.dlq").peek)
    assert "export: not yet" in letter.error


def test_backend_checks_the_options_of_its_worker(database):
    database.options = database.options | {"ATOMIC": True, "TIMEOUT": "90", "POOL": "processes"}
    assert worker_options(database).describe() == (
        "concurrency 4, in processes, atomic on 'default', timeout 90 s"
    )
    database.options["POOL"] = "fork"
    assert ["'fork'" in each.msg for each in database.check()] == [True]
