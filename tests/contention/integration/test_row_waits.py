"""How long a counter or queue waits inside `atomic()`, and what it raises after that."""

import secrets
import sqlite3
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial

import pytest
from django.db import DatabaseError, OperationalError, connections, transaction

from coordination import counter, distributed_atomic, queue
from coordination.connections.django_db import row_waits
from coordination.connections.postgresql import joined_call
from coordination.counters.stores.backends import counter_store
from coordination.exceptions import QueueFull, StoreUnavailable, TransactionAborted
from coordination.queues.stores.backends import queue_store
from coordination.transactions.block import deadlock_check
from tests.support.contention.open_transactions import open_transactions
from tests.support.databases import ALIASES
from tests.support.deadlines import GENEROUS_S, SHORT_S, short_deadline
from tests.support.threads import disconnected
from tests.support.transactions.ledger import execute
from tests.support.waiting import DEADLINE_S, pass_time

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

CALLS = {
    "add": lambda name: counter(name).add(1),
    "add_many": lambda name: counter(name).add_many([1, 2]),
    "set_sharded": lambda name: counter(name, shards=2).set(1),
    "delete": lambda name: counter(name).delete(),
    "op_id": lambda name: queue(name).publish("x", op_id="once"),
    "dedup_id": lambda name: queue(name).publish("x", dedup_id="once"),
}


@pytest.fixture(autouse=True)
def _stores(settings):
    store = {"BACKEND": "database", "USING": "default", "OPTIONS": {"DEADLINE": GENEROUS_S}}
    settings.COORDINATION = settings.COORDINATION | {
        "STORES": settings.COORDINATION["STORES"] | {"main": store},
        "DEFAULT": "main",
    }


@pytest.fixture
def name():
    """Return a name that no earlier test has left in a database."""
    return f"n{secrets.token_hex(4)}"


def short_waits():
    return short_deadline(counter_store("main"), queue_store("main"))


def session_id():
    return execute("default", "SELECT pg_backend_pid()")[0][0]


@pytest.mark.cases(quick=1)
@pytest.mark.parametrize("call", CALLS.values(), ids=CALLS)
def test_call_outwaits_the_stores_deadline(call, name, monkeypatch):
    with open_transactions(2) as (holder, waiter):
        holder.run(call, name)
        for store in (counter_store("main"), queue_store("main")):
            monkeypatch.setattr(store, "deadline_ms", 100)
        waiting = waiter.start_blocked(call, name)
        pass_time(SHORT_S)
        assert not waiting.done()
        monkeypatch.undo()
        holder.commit()
        assert waiting.exception(DEADLINE_S) is None


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("call", CALLS.values(), ids=CALLS)
def test_timeout_explains_itself_and_spares_the_outer_block(call, name):
    with open_transactions(1) as (holder,), transaction.atomic():
        holder.run(call, name)
        counter(f"{name}:other").add(1)
        with short_waits(), pytest.raises(StoreUnavailable) as raised, transaction.atomic():
            call(name)

    error = raised.value
    assert isinstance(error, OperationalError)
    assert (error.name, error.code, error.applied) == (name, "store_unavailable", False)
    for part in (repr(name), "another open transaction", "['main']['OPTIONS']['DEADLINE']"):
        assert part in str(error)
    assert "connection" not in str(error)
    assert counter(f"{name}:other").get() == 1


def test_timeout_names_the_holder_and_not_an_earlier_waiter(name, monkeypatch):
    invoices = counter(name)
    invoices.add(1)
    with open_transactions(2) as (holder, earlier):
        holder.run(invoices.add, 1)
        earlier.start_blocked(invoices.add, 1)
        monkeypatch.setattr(joined_call, "HOLDER_LOOKUP_S", GENEROUS_S)
        with short_waits(), pytest.raises(StoreUnavailable) as raised, transaction.atomic():
            invoices.add(1)
        assert f"pid {holder.run(session_id)}, open for" in str(raised.value)


def test_wait_behind_many_short_holders_is_cancelled_on_a_live_connection(name, monkeypatch):
    invoices = counter(name)
    invoices.add(1)
    session = session_id()
    with open_transactions(2) as (holder, waiter):
        holder.run(invoices.add, 1)
        # As when `lock_timeout` starts again for each holder.
        store = counter_store("main")
        monkeypatch.setattr(store, "wait_ms", lambda joined: 60_000)
        with short_waits(), pytest.raises(OperationalError, match="DEADLINE"), transaction.atomic():
            invoices.add(100)
        holder.commit()
        assert waiter.run(invoices.add, 1) == 3

    assert session_id() == session


def test_timeout_on_a_bounded_queue_is_queue_full(name):
    bounded = queue(name, max_length=1)
    with open_transactions(1) as (holder,), transaction.atomic():
        holder.run(bounded.publish, "first")
        with short_waits(), pytest.raises(QueueFull, match=r"open transaction.*DEADLINE") as raised:
            bounded.publish("second")
        assert isinstance(raised.value, DatabaseError)
        holder.commit()
        with pytest.raises(QueueFull) as raised:
            bounded.publish("third")
        assert not isinstance(raised.value, DatabaseError)


def test_statement_timeout_ends_the_wait_and_is_named(name):
    with open_transactions(1) as (holder,), transaction.atomic():
        holder.run(counter(name).add, 1)
        execute("default", "SET LOCAL statement_timeout = 200")
        with pytest.raises(OperationalError, match="statement_timeout"):
            counter(name).add(1)


def test_deadline_of_a_block_ends_the_wait(name, monkeypatch):
    monkeypatch.setattr(row_waits, "ROW_WAIT_MS", 3_600_000)
    with open_transactions(1) as (holder,):
        holder.run(counter(name).add, 1)
        with pytest.raises(TransactionAborted), distributed_atomic("default", "bank_a", deadline=1):
            counter(name).add(1)


def test_deadlock_across_databases_is_detected(name, monkeypatch):
    monkeypatch.setattr(row_waits, "ROW_WAIT_MS", 20_000)
    barrier = threading.Barrier(2)
    lock_in_bank = partial(execute, "bank_a", "SELECT pg_advisory_xact_lock(1)")
    add = partial(counter(name).add, 1)

    @distributed_atomic("default", "bank_a")
    def run(first, second):
        first()
        barrier.wait(DEADLINE_S)
        second()

    def check_only_counter(waiting, *args):
        if waiting.alias == "default":
            check(waiting, *args)

    # Only the block that waits for the counter can become the victim.
    check = deadlock_check.check
    monkeypatch.setattr(deadlock_check, "check", check_only_counter)
    monkeypatch.setattr(deadlock_check, "SUSPECT_AFTER_S", SHORT_S)
    with ThreadPoolExecutor(2) as threads:
        winner = threads.submit(disconnected, partial(run, add, lock_in_bank))
        victim = threads.submit(disconnected, partial(run, lock_in_bank, add))

    winner.result()
    error = victim.exception()
    assert isinstance(error, StoreUnavailable)
    assert isinstance(error, OperationalError)
    assert error.__cause__.sqlstate == "40P01"
    assert counter(name).get() == 1


@pytest.fixture
def sqlite_writer(sqlite_counters):
    """Return another connection, which holds the write lock. Django's own begins without it."""
    lite = connections[sqlite_counters]
    lite.ensure_connection()
    lite.transaction_mode = None
    path = lite.settings_dict["NAME"]
    with closing(sqlite3.connect(path, isolation_level=None, check_same_thread=False)) as writer:
        writer.execute("BEGIN IMMEDIATE")
        yield writer


def test_sqlite_outwaits_the_stores_deadline(sqlite_counters, sqlite_writer, monkeypatch):
    monkeypatch.setattr(counter_store(sqlite_counters), "deadline_ms", 10)
    commit = threading.Timer(SHORT_S, sqlite_writer.commit)
    commit.start()
    with transaction.atomic(using=sqlite_counters):
        assert counter("a", using=sqlite_counters).add(1) == 1
    commit.join()


@pytest.mark.usefixtures("sqlite_writer")
@pytest.mark.parametrize(("has_read", "option"), [(False, "DEADLINE"), (True, "transaction_mode")])
def test_sqlite_timeout_names_the_option_that_helps(sqlite_counters, has_read, option):
    invoices = counter("invoices", using=sqlite_counters)
    with short_deadline(counter_store(sqlite_counters)), transaction.atomic(using=sqlite_counters):
        if has_read:
            invoices.get()
        with pytest.raises(StoreUnavailable, match=f"'invoices'.*{option}") as raised:
            invoices.add(1)

    assert isinstance(raised.value, OperationalError)
