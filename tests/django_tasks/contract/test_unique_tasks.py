"""A unique task is joined while it waits, and never misses a caller's change."""

import asyncio
import os
import signal
import threading
from contextlib import ExitStack, contextmanager, suppress
from datetime import timedelta
from functools import partial

import pytest
from django.contrib.auth.models import Group
from django.db import connection, connections, transaction
from django.utils import timezone

from coordination import distributed_atomic, queue
from coordination.connections.postgresql import pool
from coordination.django_tasks import cancel, remote_results, results, stop, task_handler
from coordination.django_tasks.framework import task_enqueued
from coordination.django_tasks.tables import TaskHold, TaskKey, TaskRow
from coordination.django_tasks.unique import holds, starting
from coordination.exceptions import InvalidName
from coordination.queues.outbox import relay, writer
from coordination.queues.outbox.tables import OutboxMessage
from coordination.security.project_identity import own_identity
from coordination.testing.queue_sandbox import sandbox
from tests.support.connections.pgbouncer import pgbouncer
from tests.support.databases import ALIASES
from tests.support.django_tasks import task_bodies, unique_tasks
from tests.support.django_tasks.task_queues import attempt_next, finished, summary
from tests.support.queues import agents
from tests.support.queues.consumption import one
from tests.support.queues.encryption import MARKER, use_keys
from tests.support.testing.case_transactions import as_test_case
from tests.support.threads import at_once
from tests.support.transactions.block.writes import add, list_databases
from tests.support.waiting import pass_time, until

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

HELD = ["READY", 0]
DONE = ["SUCCESSFUL", 1]


@pytest.fixture
def index(name):
    """Return a function that enqueues the unique task, with the options of `using()`."""

    def enqueue(*args, **options):
        return unique_tasks.index.using(queue_name=name, **options).enqueue(*args)

    return enqueue


@pytest.fixture
def without_holds(monkeypatch):
    """Make workers start unique tasks as Concord 0.6 does."""
    monkeypatch.setattr(task_handler, "postpone_if_held", lambda *_, **__: False)


@contextmanager
def rolled_back(using="default"):
    with transaction.atomic(using=using):
        yield
        transaction.set_rollback(True, using=using)


def elsewhere(call, *args):
    (returned,) = at_once(partial(call, *args))
    return returned


def attempt(backend, name, result):
    """Deliver the next task on other connections, and return the summary of `result`."""
    elsewhere(attempt_next, backend, name)
    return elsewhere(summary, result)


def rows(model, backend):
    return model.objects.using(backend.database)


def all_seen(backend):
    values = rows(TaskRow, backend).values_list("value", flat=True)
    return {name for value in values for name in value or ()}


@pytest.mark.guarantee(name="unique-tasks")
@pytest.mark.every_case
def test_task_is_joined_until_it_starts_and_waits_for_its_callers(every_store, name, index):
    first = index("a")
    assert index("a", 5).args == ["a"]

    with transaction.atomic():
        assert index("a").id == first.id
        Group.objects.create(name="a1")
        assert attempt(every_store, name, first) == HELD

    assert attempt(every_store, name, first) == DONE
    assert first.return_value == ["a1"]
    assert rows(TaskRow, every_store).count() == 1
    assert not rows(TaskKey, every_store).exists()
    assert not rows(TaskHold, every_store).exists()
    assert not OutboxMessage.objects.exists()
    assert index("a").id != first.id


@pytest.mark.parametrize("kind", ["other_database", "explicit_block", "listed_databases"])
@pytest.mark.usefixtures("ledgers")
def test_task_waits_for_every_database_of_its_caller(anywhere, name, index, settings, kind):
    block = transaction.atomic(using="bank_a")
    if kind == "explicit_block":
        block = distributed_atomic("bank_a", "default")
    elif kind == "listed_databases":
        list_databases(settings, "bank_a", "default")
    first = index("a")

    with block:
        assert {index("a").id, index("a").id} == {first.id}
        Group.objects.create(name="a1")
        add("bank_a")
        assert attempt(anywhere, name, first) == HELD

    assert attempt(anywhere, name, first) == DONE
    assert first.return_value == ["a1"]
    assert anywhere.queue(name).stats().held == 0
    assert not any(OutboxMessage.objects.using(using).exists() for using in ALIASES)


def test_transaction_joins_its_own_task_unless_a_savepoint_undid_it(anywhere, name, index):
    for using in (anywhere.database, "bank_a"):
        with transaction.atomic(using=using):
            with rolled_back(using):
                undone = index(using)
            kept = index(using)
            assert index(using).id == kept.id != undone.id
        with transaction.atomic(using=using):
            assert index(using).id == kept.id

    assert anywhere.queue(name).stats().held == 2


def test_rollback_releases_the_task(anywhere, name, index):
    first = index("a")
    with rolled_back(anywhere.database):
        index("a")
    with transaction.atomic():
        with rolled_back():
            assert index("a").id == first.id
        assert attempt(anywhere, name, first) == DONE
        assert index("a").id != first.id


def test_commit_hook_does_not_join_the_last_transactions_started_task(database, name, index):
    later = []

    def start_and_enqueue():
        elsewhere(attempt_next, database, name)
        with transaction.atomic():
            later.append(index("a"))

    with transaction.atomic():
        transaction.on_commit(start_and_enqueue)
        first = index("a")

    assert summary(first) == DONE
    assert later[0].id != first.id


def test_held_task_admits_no_new_caller_and_blocks_no_other_task(database, name, index, worker):
    first = index("a")
    with pytest.raises(KeyError), transaction.atomic():
        index("a")
        assert attempt(database, name, first) == HELD
        second = elsewhere(index, "a")
        plain = elsewhere(task_bodies.add.using(queue_name=name).enqueue, 1)
        elsewhere(partial(worker, database, concurrency=1))
        elsewhere(finished, second)
        elsewhere(finished, plain)
        assert elsewhere(summary, first) == HELD
        raise KeyError

    assert summary(finished(first)) == DONE


def test_cancelled_or_purged_task_is_not_joined(every_store, name, index):
    purged = index("a")
    every_store.queue(name).purge()
    cancelled = index("a")
    assert cancelled.id != purged.id

    with transaction.atomic(using=every_store.database):
        assert index("a").id == cancelled.id
        assert cancel(cancelled.id)
        new = index("a")

    assert index("a").id == new.id != cancelled.id
    assert rows(TaskRow, every_store).count() == 3


@pytest.mark.guarantee(name="unique-tasks")
@pytest.mark.usefixtures("without_holds")
def test_change_gets_a_new_task_if_a_worker_ignores_the_hold(every_store, name, index):
    first = index("a")
    with transaction.atomic():
        index("a")
        Group.objects.create(name="a1")
        assert attempt(every_store, name, first) == DONE

    attempt_next(every_store, name)

    assert first.return_value == []
    assert all_seen(every_store) == {"a1"}


def test_stopped_task_that_waits_again_is_not_joined(database, name, index):
    first = index("a")
    # A worker of Concord 0.6 starts and postpones it, and ignores both its key and its stop.
    message = one(database.queue(name))
    using = database.database
    row = results.start_attempt(
        message.id, message.body, receipt=message.receipt, is_last=False, using=using
    )
    assert stop(first.id)
    assert results.postpone(row, using=using)

    assert index("a").id != first.id


def test_task_that_another_project_may_be_running_is_not_joined(
    backend, redis_queues, index, monkeypatch
):
    backend(redis_queues)
    # The result queue outlasts the test, so it must not be that of other tests.
    sender = own_identity()._replace(node=index("b").id)
    monkeypatch.setattr(remote_results, "own_identity", lambda: sender)
    first = index("a")
    assert index("a").id == first.id

    queue(remote_results.queue_name(sender), using=redis_queues).publish("a result")

    assert index("a").id != first.id


def test_caller_that_dies_after_its_commit_loses_no_change(
    database, name, index, tmp_path, monkeypatch
):
    monkeypatch.setattr(holds, "TTL_MS", 100)
    monkeypatch.setattr(writer, "STANDBY", timedelta())
    first = index("a")

    def call(_):
        with transaction.atomic():
            transaction.on_commit(lambda: os.kill(os.getpid(), signal.SIGKILL))
            assert index("a").id == first.id

    connections.close_all()
    agents.start(tmp_path / "log", call).wait()

    until(lambda: attempt(database, name, first) == DONE)
    assert relay.relay_all() == 1


@pytest.mark.slow
def test_hold_outlasts_its_lease_while_the_transaction_is_open(database, name, index, monkeypatch):
    monkeypatch.setattr(holds, "TTL_MS", 2_000)
    until(lambda: not holds.HOLDS._renewer.is_running)
    first = index("a")
    with transaction.atomic():
        index("a")
        pass_time(3)
        assert attempt(database, name, first) == HELD


@pytest.fixture(params=["direct", "pgbouncer"])
def route(request, tmp_path, monkeypatch):
    with ExitStack() as stack:
        if request.param == "pgbouncer":
            port = stack.enter_context(pgbouncer(connection.settings_dict, tmp_path))
            monkeypatch.setitem(connection.settings_dict, "PORT", port)
            for disconnect in (connections.close_all, pool.drop_all):
                disconnect()
                stack.callback(disconnect)
        yield


@pytest.mark.usefixtures("route")
@pytest.mark.parametrize("level", ["SERIALIZABLE", "REPEATABLE READ", "READ COMMITTED"])
def test_callers_with_keys_in_opposite_orders_neither_wait_nor_fail(database, index, level):
    index("warm up")
    in_step = threading.Barrier(2)

    def call(*keys):
        ids = {}
        with transaction.atomic(), connection.cursor() as cursor:
            cursor.execute(f"SET TRANSACTION ISOLATION LEVEL {level}")
            for key in keys * 2:
                result = index(key)
                assert ids.setdefault(key, result.id) == result.id
                in_step.wait(30)
        return ids

    created = at_once(partial(call, "a", "b"), partial(call, "b", "a"))
    joined = at_once(partial(call, "a", "b"), partial(call, "b", "a"))

    for key in "ab":
        assert {ids[key] for ids in joined} <= {ids[key] for ids in created}


def test_simultaneous_callers_outside_transactions_share_a_task(anywhere, index, monkeypatch):
    monkeypatch.setattr("coordination.django_tasks.unique.enqueuing.CLAIM_MS", 30_000)

    assert len({result.id for result in at_once(*[partial(index, "a")] * 6)}) == 1


def test_key_is_scoped_by_task_and_queue(database, name, index):
    results = [
        index("a"),
        index("b"),
        index("a" * 10_000 + "\0\ud800"),
        unique_tasks.index.using(queue_name=f"{name}2").enqueue("a"),
        unique_tasks.same_template.using(queue_name=name).enqueue("a"),
    ]

    assert len({result.id for result in results}) == 5
    assert index("a" * 10_000 + "\0\ud800").id == results[2].id
    assert asyncio.run(results[0].task.aenqueue(key="a")).id == results[0].id


def test_joined_task_runs_neither_later_nor_much_earlier_than_asked(database, index):
    hour = timezone.now() + timedelta(hours=1)
    deferred = index("a", run_after=hour)

    assert index("a", run_after=hour + timedelta(seconds=0.5)).id == deferred.id
    others = [
        index("a", run_after=hour + timedelta(minutes=1)),
        index("a", run_after=hour - timedelta(seconds=0.5)),
        index("a"),
        index("a", priority=50),
    ]

    assert len({result.id for result in [deferred, *others]}) == 5
    assert index("a", priority=10, run_after=timezone.now()).id == others[-1].id


def test_encrypted_key_does_not_confirm_a_guess(database, index, settings):
    clear = index(MARKER)
    use_keys(settings, "a")
    encrypted = index(MARKER)

    joined = index(MARKER)

    assert (joined.id, joined.args) == (encrypted.id, [MARKER])
    digests = dict(TaskKey.objects.values_list("task_id", "digest"))
    assert digests[clear.id] != digests[encrypted.id]


@pytest.mark.parametrize(
    ("args", "error"), [((), TypeError), (({},), InvalidName), ((None,), TypeError)]
)
@pytest.mark.every_case
def test_arguments_that_do_not_fit_the_key_enqueue_nothing(database, name, args, error):
    with pytest.raises(error, match=r"order:\{order\[id\]\}"):
        unique_tasks.ship.using(queue_name=name).enqueue(*args)

    assert not TaskRow.objects.exists()


def test_only_a_new_task_is_announced(database, index):
    announced = []

    def receive(task_result, **_):
        announced.append(task_result.id)

    task_enqueued.connect(receive)
    try:
        first = index("a")
        with transaction.atomic():
            index("a")
    finally:
        task_enqueued.disconnect(receive)

    assert announced == [first.id]


def test_worker_prunes_expired_keys_and_holds(anywhere, name, index, monkeypatch):
    monkeypatch.setattr(starting, "_next_prune_at", {})
    index("a")
    waiting = index("b")
    rows(TaskKey, anywhere).create(task_id="x", digest="x", due_ms=0, priority=0, expires_ms=1)
    rows(TaskHold, anywhere).create(id="x", task_id="x", expires_ms=1)

    attempt_next(anywhere, name)

    assert [key.pk for key in rows(TaskKey, anywhere)] == [waiting.id]
    assert not rows(TaskHold, anywhere).exists()


def test_run_tasks_runs_a_unique_task_once_in_a_test_case(every_store, index):
    with as_test_case(*ALIASES), sandbox() as concord:
        for _ in range(2):
            with transaction.atomic(using=every_store.database):
                first = index("a")
                assert index("a").id == first.id
            assert index("a").id == first.id

            assert [result.id for result in concord.run_tasks()] == [first.id]


@pytest.mark.slow
def test_every_change_is_seen_by_far_fewer_runs_under_load(every_store, index, worker):
    worker(every_store, concurrency=2)
    finished(index("warm up"))

    def call(caller):
        for number in range(20):
            key = "abc"[(caller + number) % 3]
            with suppress(KeyError), transaction.atomic():
                index(key, 0.3)
                Group.objects.create(name=f"{key}-{caller}-{number}")
                if number % 10 == 9:
                    raise KeyError

    at_once(*(partial(call, caller) for caller in range(6)))

    committed = set(Group.objects.values_list("name", flat=True))
    until(lambda: all_seen(every_store) == committed)
    assert len(committed) == 108
    assert rows(TaskRow, every_store).count() < len(committed) / 2
