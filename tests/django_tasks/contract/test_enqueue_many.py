"""`enqueue_many()` enqueues all its calls or none, in statements of a bounded size."""

from contextlib import contextmanager
from datetime import timedelta
from functools import partial

import pytest
from django.db import connections, transaction
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from coordination.django_tasks import enqueue_many, publishing, reencryption
from coordination.django_tasks.follow_ups.tables import TaskGroup, TaskPart
from coordination.django_tasks.framework import InvalidTask, task_enqueued
from coordination.django_tasks.tables import TaskRow
from coordination.exceptions import InvalidArgument, QueueFull, StoreUnavailable
from coordination.queues.outbox.tables import OutboxMessage
from tests.support.databases import ALIASES
from tests.support.django_tasks import task_bodies
from tests.support.django_tasks.follow_up_tasks import finish, part, report, sweep
from tests.support.django_tasks.task_queues import attempt_next
from tests.support.queues.encryption import MARKER, scan_all, use_keys
from tests.support.threads import at_once
from tests.support.transactions.block.writes import list_databases
from tests.support.waiting import until

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=ALIASES),
    pytest.mark.cases(oldest=1),
]

FRAMEWORK = InvalidTask.__module__.removesuffix(".exceptions")


def values(*given):
    return ({"value": value} for value in given)


def assert_nothing_enqueued(backend, name):
    assert backend.queue(name).stats().held == 0
    for model in (TaskRow, TaskGroup, TaskPart, OutboxMessage):
        assert not model.objects.using(backend.database).exists()


@contextmanager
def signals():
    received = []

    def receiver(task_result, **_):
        received.append(task_result)

    task_enqueued.connect(receiver)
    try:
        yield received
    finally:
        task_enqueued.disconnect(receiver)


def test_calls_run_in_their_order(every_store, name, declare):
    given = [1, "nul \0 %s \\", {"a": [None, 1e300]}, "é"]
    with signals() as received:
        results = enqueue_many(declare(), [*values(*given[:-1]), ("return", given[-1])])

    assert received == results
    assert (results[0].kwargs, results[-1].args) == ({"value": 1}, ["return", "é"])
    for result, value in zip(results, given, strict=True):
        assert part.get_result(result.id).status == "READY"
        attempt_next(every_store, name)
        assert part.get_result(result.id).return_value == value


def test_calls_follow_using(anywhere, name, declare):
    later = timezone.now() + timedelta(hours=1)
    results = enqueue_many(declare().using(priority=70, run_after=later), values(1, 2))

    stored = [part.get_result(result.id).task for result in results]
    assert {(it.queue_name, it.priority, it.run_after) for it in stored} == {(name, 70, later)}
    assert anywhere.queue(name).stats().delayed == 2


def test_unique_calls_join_each_other_and_a_waiting_task(every_store, name, declare):
    task = declare(unique="{value}")
    waiting = task.enqueue(value=1)
    with signals() as received:
        first, second, third = enqueue_many(task, values(1, 2, 2))

    assert (first.id, third.id, received) == (waiting.id, second.id, [second])
    assert task.enqueue(value=2).id == second.id
    until(lambda: every_store.queue(name).stats().held == 2)


def test_callers_with_unique_calls_in_opposite_orders_do_not_deadlock(database, declare):
    task = declare(unique="{value}")
    numbers = range(20)
    waiting = enqueue_many(task, values(*numbers))
    forward, backward = at_once(
        lambda: enqueue_many(task, values(*numbers)),
        lambda: enqueue_many(task, values(*numbers[::-1])),
    )

    assert (
        [it.id for it in forward] == [it.id for it in backward[::-1]] == [it.id for it in waiting]
    )


@pytest.mark.parametrize(
    ("call", "error"),
    [
        (7, InvalidArgument),
        ([1], InvalidArgument),
        ({"valeu": 1}, InvalidArgument),
        ({1: 1}, InvalidArgument),
        ((1, 2, 3), InvalidArgument),
        ({"value": object()}, TypeError),
        ({"value": "x" * 2_000_000}, InvalidArgument),
    ],
    ids=["number", "list", "name", "key", "count", "value", "size"],
)
def test_bad_call_names_its_position(database, name, declare, after, call, error):
    with pytest.raises(error, match=r"calls\[2\]"):
        enqueue_many(declare(), [(), (), call], then=after.finish)

    assert_nothing_enqueued(database, name)


@pytest.mark.parametrize(
    "arguments",
    [
        {"task": part.func},
        {"calls": {"value": 1}},
        {"calls": None},
        {"then": finish.func},
        {"then": report},
        {"then_kwargs": {"album": 7}},
        {"then": finish, "then_kwargs": {"failed": 1}},
        {"then": finish, "then_kwargs": [1]},
        {"then": finish, "then_kwargs": {"album": "x" * 2_000_000}},
    ],
)
def test_bad_argument_is_refused(database, name, declare, arguments):
    with pytest.raises(InvalidArgument):
        enqueue_many(**{"task": declare(), "calls": [()], **arguments})

    assert_nothing_enqueued(database, name)


def test_error_of_the_generator_enqueues_nothing(database, name, declare):
    with pytest.raises(ZeroDivisionError):
        enqueue_many(declare(), ({"value": 1 / number} for number in (1, 0)))

    assert_nothing_enqueued(database, name)


def test_full_queue_takes_no_call_and_leaves_the_transaction_usable(
    database, name, declare, after, monkeypatch
):
    monkeypatch.setattr(publishing, "BATCH_MAX", 2)
    database.queue(name).redeclare(max_length=3)
    with transaction.atomic():
        with signals() as received, pytest.raises(QueueFull):
            enqueue_many(declare(), [()] * 4, then=after.finish)
        assert not TaskRow.objects.exists()

    assert not received
    assert_nothing_enqueued(database, name)


def test_unreachable_database_gives_concords_error(database, declare, monkeypatch):
    task = declare()
    connections["default"].close()
    with monkeypatch.context() as patch, pytest.raises(StoreUnavailable):
        patch.setitem(connections.settings["default"], "NAME", "missing")
        enqueue_many(task, [()])


def test_calls_commit_with_the_callers_transaction(every_store, name, declare, after):
    task = declare()
    using = every_store.database
    with transaction.atomic(using=using):
        enqueue_many(task, values(1, 2), then=after.finish)
        enqueue_many(task, [], then=after.finish)
        transaction.set_rollback(True, using=using)
    assert_nothing_enqueued(every_store, name)

    with transaction.atomic(using=using):
        with transaction.atomic(using=using):
            enqueue_many(task, values(3, 4), then=after.finish)
            transaction.set_rollback(True, using=using)
        (kept,) = enqueue_many(task, values(5), then=after.finish)
    attempt_next(every_store, name)
    sweep(every_store)

    assert part.get_result(kept.id).return_value == 5
    assert after.counts() == [(1, 0)]
    until(lambda: every_store.queue(name).stats().held == 0)


@pytest.mark.parametrize("listed", [False, True], ids=["alone", "ATOMIC_DATABASES"])
def test_calls_commit_with_a_transaction_on_another_database(
    anywhere, name, declare, after, settings, listed
):
    if listed:
        list_databases(settings, "default", "bank_a")
    task = declare(on_failure=after.report, max_attempts=1)
    for commits in (False, True):
        assert_nothing_enqueued(anywhere, name)
        with transaction.atomic(using="bank_a"):
            results = enqueue_many(task, [("return",), ("raise",)], then=after.finish)
            transaction.set_rollback(not commits, using="bank_a")

    assert [part.get_result(result.id).status for result in results] == ["READY"] * 2
    attempt_next(anywhere, name, count=2)
    for using in ("default", "bank_a"):
        sweep(anywhere, using=using)
    assert after.arguments() == [{"result_id": results[1].id}, {"succeeded": 1, "failed": 1}]


@pytest.mark.parametrize("level", ["REPEATABLE READ", "SERIALIZABLE"])
def test_calls_commit_with_an_old_snapshot(anywhere, name, declare, after, level):
    task = declare()
    with transaction.atomic(), connections["default"].cursor() as cursor:
        cursor.execute(f"SET TRANSACTION ISOLATION LEVEL {level}; SELECT 1")
        at_once(task.enqueue)
        enqueue_many(task, [(), ()], then=after.finish)
    attempt_next(anywhere, name, count=3)
    sweep(anywhere, using="default")

    assert after.counts() == [(2, 0)]


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(("count", "size"), [(5_000, 1), (100, 200_000)], ids=["many", "large"])
def test_statements_are_few_and_bounded(every_store, name, declare, after, count, size):
    calls = values(*["x" * size] * count)
    with CaptureQueriesContext(connections[every_store.database]) as queries:
        results = enqueue_many(declare(), calls, then=after.finish)

    assert len(queries) < 300
    assert max(len(query["sql"]) for query in queries) < 5_000_000
    assert len(results) == TaskRow.objects.using(every_store.database).count() == count
    assert TaskPart.objects.using(every_store.database).count() == count
    until(lambda: every_store.queue(name).stats().held == count)


def test_arguments_are_encrypted_and_follow_a_new_key(anywhere, name, declare, after, settings):
    use_keys(settings, "a")
    enqueue_many(declare(), values(MARKER), then=after.finish, then_kwargs={"album": MARKER})
    for model in (TaskRow, TaskGroup):
        assert MARKER not in str(list(model.objects.using(anywhere.database).values()))
    attempt_next(anywhere, name)

    use_keys(settings, "b", "a")
    assert set(scan_all(reencryption.locations(), rewrite=True).by_key) == {"b"}
    use_keys(settings, "b")
    sweep(anywhere)

    assert after.arguments() == [{"album": MARKER, "succeeded": 1, "failed": 0}]
    for model in (TaskRow, TaskGroup):
        assert MARKER not in str(list(model.objects.using(anywhere.database).values()))


def use_backend(settings, kind):
    settings.TASKS = {"default": {"BACKEND": f"{FRAMEWORK}.backends.{kind}", "QUEUES": []}}
    return part.get_backend()


def test_immediate_backend_runs_the_final_step_at_once(settings):
    use_backend(settings, "immediate.ImmediateBackend")
    with signals() as received:
        results = enqueue_many(part, [(), ("raise",)], then=finish, then_kwargs={"album": 7})

    assert [result.status for result in results] == ["SUCCESSFUL", "FAILED"]
    assert [it.kwargs for it in received[2:]] == [{"album": 7, "succeeded": 1, "failed": 1}]


def test_dummy_backend_gets_all_calls_or_none(settings):
    dummy = use_backend(settings, "dummy.DummyBackend")
    with pytest.raises(TypeError, match=r"calls\[1\]"):
        enqueue_many(part, values(1, object()))
    enqueue_many(part, values(1, 2), then=finish)

    assert [result.kwargs for result in dummy.results] == list(values(1, 2))


def test_follow_up_needs_a_queue_backend(database, name, declare, settings):
    other = {"BACKEND": f"{FRAMEWORK}.backends.dummy.DummyBackend"}
    settings.TASKS = settings.TASKS | {"other": other}
    with pytest.raises(InvalidTask, match="then="):
        enqueue_many(declare(), [()], then=finish.using(backend="other"))
    with pytest.raises(InvalidTask, match="on_failure="):
        declare(on_failure=report.using(backend="other")).enqueue()

    assert_nothing_enqueued(database, name)


def test_simultaneous_callers_wait_for_each_other(anywhere, name, declare, after):
    task = declare(unique="{value}")

    def enqueue(task, number):
        return enqueue_many(task.using(queue_name=f"{name}-{number}"), values(1), then=after.finish)

    plain = task_bodies.echo
    at_once(*(partial(enqueue, it, number) for it in (task, plain) for number in range(4)))

    assert TaskGroup.objects.using(anywhere.database).count() == 8
