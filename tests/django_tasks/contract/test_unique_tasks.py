"""A unique task is joined while it waits, and never misses a caller's change."""

import math
import os
import random
import signal
import threading
from contextlib import contextmanager, suppress
from datetime import timedelta
from functools import partial

import pytest
from asgiref.sync import async_to_sync
from django.contrib.auth.models import Group
from django.db import connection, connections, transaction
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from coordination import distributed_atomic
from coordination.django_tasks import batched_results, cancel, results, stop
from coordination.django_tasks.framework import task_enqueued
from coordination.django_tasks.heartbeats_and_pruning import ResultMaintainer
from coordination.django_tasks.tables import TaskKey, TaskRow
from coordination.django_tasks.task_handler import TaskHandler
from coordination.django_tasks.unique import batched_keys, enqueuing, starting
from coordination.django_tasks.unique.repository import KeyRepository
from coordination.exceptions import InvalidName, OutcomeUnknown, QueuePaused
from coordination.queues.client.attempt import HandlerAttempt
from coordination.queues.core.types import SettleAction, Settlement
from coordination.queues.outbox import relay
from coordination.queues.outbox.tables import OutboxMessage
from coordination.testing.queue_sandbox import sandbox
from coordination.transactions.block import decided_commit
from tests.support.databases import ALIASES
from tests.support.django_tasks import task_bodies, unique_tasks
from tests.support.django_tasks.task_queues import attempt_next, finished, summary
from tests.support.queues import agents
from tests.support.queues.consumption import one
from tests.support.queues.encryption import MARKER, use_keys
from tests.support.testing.case_transactions import as_test_case
from tests.support.threads import at_once
from tests.support.transactions.block.writes import add, list_databases
from tests.support.transactions.ledger import execute
from tests.support.waiting import pass_time, until

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=ALIASES),
    pytest.mark.cases(oldest=1),
]

HELD = ["READY", 0]
DONE = ["SUCCESSFUL", 1]
OWN_LOCKS = "FROM pg_locks WHERE pid = pg_backend_pid()"
LEVELS = ["READ COMMITTED", "REPEATABLE READ"]
"""Those at which a transaction joins a task."""


@pytest.fixture
def index(name):
    """Return a function that enqueues the unique task, with the options of `using()`."""

    def enqueue(*args, **options):
        return unique_tasks.index.using(queue_name=name, **options).enqueue(*args)

    return enqueue


@contextmanager
def atomic_at(level):
    with transaction.atomic():
        execute("default", f"SET TRANSACTION ISOLATION LEVEL {level}")
        Group.objects.exists()  # takes the snapshot
        yield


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


@pytest.mark.guarantee(name="unique-tasks")
@pytest.mark.cases(quick="all")
@pytest.mark.parametrize("store", ["postgresql", "redis", "rabbitmq"])
def test_task_is_joined_until_it_starts_and_waits_for_its_callers(
    request, backend, store, name, index
):
    tasks = backend(request.getfixturevalue(f"{store}_queues"))
    first = index("a")
    assert index("a", 5).args == ["a"]

    with transaction.atomic():
        assert index("a").id == first.id
        Group.objects.create(name="a1")
        assert attempt(tasks, name, first) == HELD

    assert attempt(tasks, name, first) == DONE
    assert first.return_value == ["a1"]
    assert TaskRow.objects.count() == 1
    assert not TaskKey.objects.exists()
    assert index("a").id != first.id


def test_transaction_on_sqlite_joins_a_task_under_the_write_lock(
    backend, sqlite_queues, name, index
):
    tasks = backend(sqlite_queues)
    first = index("a")

    def write():
        execute(tasks.database, "PRAGMA busy_timeout = 0")
        with pytest.raises(OutcomeUnknown, match="locked"):
            KeyRepository(tasks.database).delete_or_close(first.id)

    with transaction.atomic(using=tasks.database):
        assert index("a").id == first.id
        elsewhere(write)

    assert attempt(tasks, name, first) == DONE
    assert index("a").id != first.id


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("kind", ["explicit_block", "listed_databases"])
@pytest.mark.parametrize("store", ["postgresql", "redis"])
@pytest.mark.usefixtures("ledgers")
def test_task_waits_for_every_database_of_its_caller(
    request, backend, store, name, index, settings, kind
):
    tasks = backend(request.getfixturevalue(f"{store}_queues"))
    block = distributed_atomic("bank_a", "default")
    if kind == "listed_databases":
        list_databases(settings, "bank_a", "default")
        block = transaction.atomic(using="bank_a")
    first = index("a")

    with block:
        assert {index("a").id, index("a").id} == {first.id}
        Group.objects.create(name="a1")
        add("bank_a")
        assert attempt(tasks, name, first) == HELD

    assert attempt(tasks, name, first) == DONE
    assert first.return_value == ["a1"]
    assert tasks.queue(name).stats().held == 0


@pytest.mark.guarantee(name="unique-tasks")
@pytest.mark.cases(quick="all")
@pytest.mark.parametrize("aliases", [("default", "bank_a"), ("bank_a", "default")])
@pytest.mark.usefixtures("ledgers")
def test_block_releases_the_task_only_with_its_last_commit(
    database, name, index, aliases, monkeypatch
):
    first = index("a")
    seen = []

    def at_failpoint(point):
        if point == "branch.commit.after":
            seen.append(attempt(database, name, first))

    monkeypatch.setattr(decided_commit, "hit", at_failpoint)
    with distributed_atomic(*aliases):
        assert index("a").id == first.id
        add("bank_a")

    assert seen == [HELD]
    assert attempt(database, name, first) == DONE


@pytest.mark.guarantee(name="unique-tasks")
@pytest.mark.usefixtures("ledgers")
def test_block_that_must_commit_the_tasks_database_first_enqueues_a_task(database, index, settings):
    settings.COORDINATION = settings.COORDINATION | {"NEVER_PREPARE": ["default"]}
    first = index("a")

    with distributed_atomic("default", "bank_a"):
        second = index("a")
        add("bank_a")

    assert second.id != first.id


@pytest.mark.guarantee(name="unique-tasks")
def test_transaction_in_another_database_enqueues_a_task_that_others_join(anywhere, name, index):
    first = index("a")
    with rolled_back("bank_a"):
        index("b")
    with transaction.atomic(using="bank_a"):
        second = index("a")
        assert attempt(anywhere, name, first) == DONE

    assert index("a").id == second.id != first.id
    assert [key.pk for key in rows(TaskKey, anywhere)] == [second.id]


@contextmanager
def savepoint_rolled_back(using="default"):
    savepoint = transaction.get_connection(using).savepoint()
    yield
    transaction.savepoint_rollback(savepoint, using)


@pytest.mark.parametrize("undoing", [savepoint_rolled_back, rolled_back])
def test_transaction_joins_its_own_task_unless_a_savepoint_undid_it(anywhere, name, index, undoing):
    using = anywhere.database
    with transaction.atomic(using=using):
        with undoing(using):
            undone = index("a")
        kept = index("a")
        assert index("a").id == kept.id != undone.id
    with transaction.atomic(using=using):
        assert index("a").id == kept.id

    assert anywhere.queue(name).stats().held == 1


@pytest.mark.parametrize("level", LEVELS)
@pytest.mark.parametrize("undoing", [savepoint_rolled_back, rolled_back])
def test_rollback_of_a_savepoint_releases_the_task(database, name, index, undoing, level):
    first = index("a")
    with atomic_at(level):
        with undoing():
            assert index("a").id == first.id
        assert attempt(database, name, first) == DONE
        assert index("a").id != first.id


def close_key(result):
    with transaction.atomic():
        assert result.task.enqueue("a").id == result.id
        assert not elsewhere(KeyRepository("default").delete_or_close, result.id)


@pytest.mark.guarantee(name="unique-tasks")
@pytest.mark.cases(quick=5)
@pytest.mark.parametrize(
    "change",
    [
        lambda result: cancel(result.id),
        lambda result: TaskRow.objects.update(status="FAILED", is_cancelled=True),
        lambda result: attempt_next(result.task.get_backend(), result.task.queue_name),
        lambda result: KeyRepository("default").delete_or_close(result.id),
        close_key,
    ],
    ids=["cancelled", "cancelled_with_key", "started", "about_to_start", "closed"],
)
@pytest.mark.parametrize("in_block", [False, True])
def test_task_that_has_changed_since_the_snapshot_is_not_joined(
    database, index, settings, change, in_block
):
    if in_block:
        list_databases(settings, "default", "bank_a")
    first = index("a")

    with atomic_at("REPEATABLE READ"):
        elsewhere(change, first)
        second = index("a")
        assert index("a").id == second.id != first.id

    assert summary(second) == HELD


@pytest.mark.parametrize(("level", "statements"), [(LEVELS[1], 4), (LEVELS[0], 2)])
def test_repeated_joins_write_nothing_and_use_no_transaction_ids(
    database, index, level, statements
):
    first = index("a")
    locker = "SELECT xmax::text FROM concord_task_key"
    # The transaction locks its id, and so does an open subtransaction that has one.
    ids = f"SELECT count(*) {OWN_LOCKS} AND locktype = 'transactionid'"
    counts = set()

    def count_ids(run, sql, *args):
        returned = run(sql, *args)
        if "FOR KEY SHARE" in sql:
            counts.add(connection.connection.execute(ids).fetchone()[0])
        return returned

    with atomic_at(level):
        index("a")
        before = execute("default", locker)
        with CaptureQueriesContext(connection) as queries, connection.execute_wrapper(count_ids):
            assert {index("a").id for _ in range(70)} == {first.id}
        assert execute("default", locker) == before

    assert counts == {1}
    assert len(queries) == 70 * statements


def test_serializable_transaction_reads_no_key_and_enqueues_a_task(database, index):
    first = index("a")
    reads = f"SELECT relation::regclass::text {OWN_LOCKS} AND mode = 'SIReadLock'"

    with atomic_at("SERIALIZABLE"):
        assert index("a").id != first.id
        assert not [table for (table,) in execute("default", reads) if "concord_task" in table]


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


@pytest.mark.guarantee(name="unique-tasks")
@pytest.mark.parametrize("end", [cancel, stop])
def test_cancelled_or_purged_task_is_not_joined(every_store, name, index, end):
    purged = index("a")
    every_store.queue(name).purge()
    cancelled = index("a")
    assert cancelled.id != purged.id

    with transaction.atomic(using=every_store.database):
        assert index("a").id == cancelled.id
        assert end(cancelled.id)
        new = index("a")

    assert index("a").id == new.id != cancelled.id
    assert rows(TaskRow, every_store).count() == 3
    assert not rows(TaskKey, every_store).filter(pk=cancelled.id).exists()


@pytest.mark.guarantee(name="unique-tasks")
@pytest.mark.parametrize("is_batched", [True, False])
def test_key_that_appears_during_the_start_holds_the_task(
    database, name, index, monkeypatch, is_batched
):
    first = index("a")
    is_joined = threading.Event()
    has_tried = threading.Event()
    start = (batched_results, "start") if is_batched else (results, "start_attempt")
    start_attempt = getattr(*start)
    if not is_batched:
        monkeypatch.setattr(batched_keys, "delete_free", lambda *_, **__: set())

    def call():
        until(lambda: not TaskKey.objects.exists())
        starting.reopen_if_unstarted(TaskRow.objects.get(), using="default")
        with transaction.atomic():
            assert index("a").id == first.id
            is_joined.set()
            assert has_tried.wait(30)

    def start_late(*args, **kwargs):
        assert is_joined.wait(30)
        return start_attempt(*args, **kwargs)

    def work():
        attempt_next(database, name)
        has_tried.set()

    monkeypatch.setattr(*start, start_late)
    at_once(call, work)

    assert summary(first) == HELD
    assert attempt(database, name, first) == DONE


@pytest.mark.guarantee(name="unique-tasks")
def test_batch_starts_its_free_tasks_together_and_restores_the_keys_of_released_ones(
    database, name, django_assert_num_queries, monkeypatch
):
    monkeypatch.setattr(starting, "_next_prune_at", {"default": math.inf})
    unique = unique_tasks.same_template.using(queue_name=name)
    run, released, held = (unique.enqueue(key) for key in "abc")
    handler = TaskHandler(ResultMaintainer("default"))
    attempts = [HandlerAttempt(each) for each in database.queue(name).reserve(3)]
    release = Settlement(attempts[1].delivery.receipt, SettleAction.RELEASE)

    with transaction.atomic():
        assert unique.enqueue("c").id == held.id
        handler.before_dispatch(attempts)
    assert [summary(each)[0] for each in (run, released, held)] == ["RUNNING", "RUNNING", "READY"]
    with django_assert_num_queries(0):
        handler(attempts[0])
    batched_results.finish_separately(
        handler.before_settle(attempts[1:2], [release]), using="default"
    )

    assert unique.enqueue("b").id == released.id
    assert unique.enqueue("a").id != run.id


def test_postponed_first_attempt_is_joined_again(every_store, name):
    waiting = unique_tasks.postponed.using(queue_name=name)
    first = waiting.enqueue("a")
    assert attempt(every_store, name, first) == HELD
    assert rows(TaskRow, every_store).get().free_runs

    assert waiting.enqueue("a").id == first.id
    with transaction.atomic(using=every_store.database):
        assert waiting.enqueue("a").id == first.id


def test_task_that_is_joined_again_waits_for_its_caller(database, name):
    waiting = unique_tasks.postponed.using(queue_name=name)
    first = waiting.enqueue("a", 0)
    assert attempt(database, name, first) == HELD

    with atomic_at("REPEATABLE READ"):
        assert waiting.enqueue("a").id == first.id
        assert attempt(database, name, first) == HELD

    assert len(TaskRow.objects.get().free_runs) == 1


def test_postponed_later_attempt_is_not_joined(database, name):
    waiting = unique_tasks.postponed.using(queue_name=name)
    first = waiting.enqueue("a", fails_first=True)
    attempt_next(database, name)
    assert attempt(database, name, first) == ["READY", 1, ValueError]
    assert TaskRow.objects.get().free_runs

    assert not TaskKey.objects.exists()
    assert waiting.enqueue("a").id != first.id


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("atomic", [False, True])
@pytest.mark.parametrize("pool", ["threads", "processes"])
def test_worker_restores_the_key_of_a_postponed_task(database, name, worker, pool, atomic):
    waiting = unique_tasks.postponed.using(queue_name=name)
    first = waiting.enqueue("a")
    worker(database, concurrency=1, pool=pool, atomic=atomic)

    until(lambda: TaskRow.objects.get().free_runs and TaskKey.objects.exists())

    assert waiting.enqueue("a").id == first.id


def test_task_whose_message_is_still_in_the_outbox_is_joined(
    backend, redis_queues, index, monkeypatch
):
    backend(redis_queues)
    monkeypatch.setattr(relay, "relay", lambda *_: 0)
    with transaction.atomic():
        first = index("a")

    assert index("a").id == first.id
    assert OutboxMessage.objects.count() == 1


def test_stopped_task_that_waits_again_is_not_joined(database, name, index):
    first = index("a")
    # A worker of Concord 0.6 left it so: started and postponed, despite its key and its stop.
    message = one(database.queue(name))
    using = database.database
    row = results.start_attempt(
        message.id, message.body, receipt=message.receipt, is_last=False, using=using
    )
    assert stop(first.id)
    assert results.postpone(row, using=using)

    assert index("a").id != first.id


def test_caller_that_dies_in_its_transaction_releases_the_task(database, name, index, tmp_path):
    first = index("a")

    def call(_):
        with transaction.atomic():
            assert index("a").id == first.id
            os.kill(os.getpid(), signal.SIGKILL)

    connections.close_all()
    agents.start(tmp_path / "log", call).wait()

    until(lambda: attempt(database, name, first) == DONE)


def test_key_of_a_caller_that_died_before_publishing_is_replaced(database, index, monkeypatch):
    monkeypatch.setattr(enqueuing, "RIVAL_WAIT_S", 0.05)
    lost = index("a")
    TaskRow.objects.all().delete()

    new = index("a")

    assert [key.pk for key in TaskKey.objects.all()] == [new.id] != [lost.id]


def test_refused_task_leaves_no_key(anywhere, name, index):
    anywhere.queue(name).pause(publishing=True)

    with pytest.raises(QueuePaused):
        index("a")

    assert not rows(TaskKey, anywhere).exists()


@pytest.mark.parametrize("pool", [1], indirect=True)
@pytest.mark.parametrize("level", LEVELS)
def test_join_needs_no_second_connection(database, pool, index, level, caplog):
    first = index("a")

    with atomic_at(level):
        assert index("a").id == first.id
        assert index("b").id == index("b").id

    assert not caplog.records


@pytest.fixture(params=["direct", "pgbouncer"])
def route(request):
    if request.param == "pgbouncer":
        request.getfixturevalue("pool")


@pytest.mark.usefixtures("route")
@pytest.mark.parametrize("level", [*LEVELS, "SERIALIZABLE"])
def test_callers_with_keys_in_opposite_orders_neither_wait_nor_fail(database, index, level):
    index("warm up")
    in_step = threading.Barrier(2)

    def call(*keys):
        ids = {}
        with transaction.atomic(), connection.cursor() as cursor:
            cursor.execute(f"SET TRANSACTION ISOLATION LEVEL {level}")
            for key in keys * 2:
                result = index(key)
                assert ids.setdefault(key, result.id) == result.id or level not in LEVELS
                in_step.wait(30)
        return ids

    created = at_once(partial(call, "a", "b"), partial(call, "b", "a"))
    joined = at_once(partial(call, "a", "b"), partial(call, "b", "a"))

    for key in "ab" if level in LEVELS else ():
        assert {ids[key] for ids in joined} <= {ids[key] for ids in created}


def test_simultaneous_callers_outside_transactions_share_a_task(anywhere, index, monkeypatch):
    monkeypatch.setattr(enqueuing, "RIVAL_WAIT_S", 30)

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
    assert async_to_sync(results[0].task.aenqueue)(key="a").id == results[0].id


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


def test_worker_prunes_expired_keys(anywhere, name, index, monkeypatch):
    monkeypatch.setattr(starting, "_next_prune_at", {})
    index("a")
    waiting = index("b")
    rows(TaskKey, anywhere).create(task_id="x", digest="x", due_ms=0, priority=0, expires_ms=1)

    attempt_next(anywhere, name)

    assert [key.pk for key in rows(TaskKey, anywhere)] == [waiting.id]


@pytest.mark.cases(ci=1)
def test_run_tasks_runs_a_unique_task_once_in_a_test_case(every_store, index):
    with as_test_case(*ALIASES), sandbox() as concord:
        for _ in range(2):
            with transaction.atomic(using=every_store.database):
                first = index("a")
                assert index("a").id == first.id
            assert index("a").id == first.id

            assert [result.id for result in concord.run_tasks()] == [first.id]


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("level", LEVELS)
@pytest.mark.parametrize("store", ["postgresql", "redis", "rabbitmq"])
def test_each_change_is_seen_by_the_task_that_its_caller_got(
    request, backend, store, index, worker, level
):
    worker(backend(request.getfixturevalue(f"{store}_queues")), concurrency=2)
    finished(index("warm up"))
    changes = {}

    def call(caller):
        for number in range(20):
            keys = random.sample("abc", 2)
            with suppress(KeyError), atomic_at(level):
                tasks = {f"{key}-{caller}-{number}": index(key, 0.1) for key in keys}
                pass_time(random.random() * 0.05)  # a task that ignored the lock would start now
                Group.objects.bulk_create(Group(name=change) for change in tasks)
                if number % 10 == 9:
                    raise KeyError
                changes.update(tasks)

    at_once(*(partial(call, caller) for caller in range(6)))

    assert len(changes) == Group.objects.count() == 216
    assert [each for each, task in changes.items() if each not in finished(task).return_value] == []
    assert TaskRow.objects.count() < len(changes)
