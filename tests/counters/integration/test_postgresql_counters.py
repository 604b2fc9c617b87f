"""Counters in PostgreSQL with lost replies, server failures and blocking transactions."""

import secrets
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any

import psutil
import pytest
from django.conf import settings as django_settings
from django.core.management import call_command
from django.db import connections, transaction
from pytest_django import Settings

from config.servers import Servers
from coordination import counter
from coordination.counters.api import Counter
from coordination.counters.stores.backends import counter_store
from coordination.counters.stores.postgresql import store as postgresql_store
from coordination.counters.stores.postgresql.store import PostgresCounterStore
from coordination.exceptions import BoundExceeded, InvalidArgument, OutcomeUnknown, StoreUnavailable
from tests.support.connections.postgresql_proxy import PostgresProxy, proxied
from tests.support.counters.counter_operations import VERBS
from tests.support.counters.counter_stores import _django_db_helper
from tests.support.databases import replaced_database
from tests.support.deadlines import SHORT_S, short_deadline, within
from tests.support.locks.postgresql_locks import frozen
from tests.support.table_statistics import rows_read
from tests.support.threads import at_once, disconnected
from tests.support.transactions.ledger import execute
from tests.support.waiting import until

__all__ = ["_django_db_helper"]

STORE = "counters"

pytestmark = pytest.mark.django_db(transaction=True)


def configured(settings: Settings, *, using: str = "default", deadline_s: float = 10) -> None:
    store = {"BACKEND": "database", "USING": using, "OPTIONS": {"DEADLINE": deadline_s}}
    settings.COORDINATION = django_settings.COORDINATION | {
        "STORES": {STORE: store},
        "DEFAULT": STORE,
    }


@pytest.fixture(autouse=True)
def store(settings: Settings) -> None:
    configured(settings)


@pytest.fixture
def hasty(store: None, settings: Settings) -> None:
    configured(settings, deadline_s=SHORT_S)


@pytest.fixture
def proxy(store: None, settings: Settings) -> Iterator[PostgresProxy]:
    """Put a proxy in front of the server, to drop replies after the server has applied the call."""
    with proxied() as proxy:
        configured(settings, using="proxied")
        yield proxy


@pytest.mark.parametrize("verb", VERBS)
def test_change_with_a_lost_reply_is_applied_once(proxy: PostgresProxy, verb: str) -> None:
    call, answer, after = VERBS[verb]
    c = counter("a")
    c.set(10)
    call(counter("b"))  # prepares the statement, so the next reply belongs to the call

    proxy.lose_the_next_reply()
    assert call(c) == answer

    assert proxy.lost.is_set()
    assert c.read() == after
    assert len(c.history()) == after[1]


def test_a_connection_lost_inside_the_callers_transaction_applied_nothing(
    proxy: PostgresProxy,
) -> None:
    c = counter("a")
    with pytest.raises(StoreUnavailable), transaction.atomic(using="proxied"):
        c.add(1)
        proxy.lose_the_next_reply()
        c.add(1)
    connections["proxied"].close()

    assert c.read() == (0, 0)


@contextmanager
def written_by_another(c: Counter) -> Iterator[None]:
    """Keep another transaction open that has added 10 to the counter and holds its row lock."""
    written, over = threading.Event(), threading.Event()

    def write() -> None:
        with transaction.atomic():
            c.add(10)
            written.set()
            over.wait(20)

    with ThreadPoolExecutor(1) as other:
        writing = other.submit(disconnected, write)
        assert written.wait(20)
        try:
            yield
        finally:
            over.set()
            writing.result(20)


@pytest.mark.alone
@pytest.mark.usefixtures("hasty")
def test_change_that_timed_out_on_the_row_lock_is_never_applied() -> None:
    c = counter("a")
    c.add(1)
    with written_by_another(c):
        with within(SHORT_S):
            with pytest.raises(StoreUnavailable):
                c.add(100)

    assert c.read() == (11, 2)


def test_lock_timeout_marks_the_transaction_for_rollback() -> None:
    c = counter("a")
    c.add(1)
    with written_by_another(c), transaction.atomic():
        counter("b").add(1)
        with short_deadline(counter_store(STORE)), pytest.raises(StoreUnavailable):
            c.add(100)
        with pytest.raises(transaction.TransactionManagementError):
            counter("b").add(1)

    assert (c.get(), counter("b").get()) == (11, 0)


@pytest.mark.alone
@pytest.mark.usefixtures("hasty")
def test_a_frozen_server_is_an_error_within_the_deadline(servers: Servers) -> None:
    c = counter("a")
    c.get()
    with frozen(servers):
        for call in (c.get, lambda: c.add(1), lambda: c.add_many([1]), lambda: c.set(1), c.history):
            with within(SHORT_S):
                with pytest.raises((OutcomeUnknown, StoreUnavailable)):
                    call()
    until(lambda: _answers(c.get))
    # Each call that was sent may have been applied, at most once.
    assert c.get() in range(4)


def _answers(call: Callable[[], Any]) -> bool:
    try:
        call()
    except OutcomeUnknown, StoreUnavailable:
        return False
    return True


def test_values_and_results_survive_a_restart(servers: Servers) -> None:
    c = counter("a", minimum=0)
    c.add(5, op_id="five")
    with pytest.raises(BoundExceeded):
        c.add(-9, op_id="nine")
    servers.restart("postgresql")
    connections.close_all()

    assert c.add(5, op_id="five") == 5
    with pytest.raises(BoundExceeded):
        c.add(-9, op_id="nine")
    assert c.add(1) == 6


def test_a_server_killed_in_mid_load_counts_each_op_id_once(servers: Servers) -> None:
    c = counter("a")
    over = threading.Event()
    begun: list[list[str]] = [[], [], []]

    def load(ids: list[str]) -> None:
        while not over.is_set():
            ids.append(secrets.token_hex(8))
            with suppress(OutcomeUnknown, StoreUnavailable):
                c.add(1, op_id=ids[-1])

    with ThreadPoolExecutor(3) as threads:
        loads = [threads.submit(disconnected, partial(load, ids)) for ids in begun]
        until(lambda: all(len(ids) > 10 for ids in begun))
        killed = servers.pid("postgresql")
        psutil.Process(killed).kill()
        # The server's backends may still respond for a moment.
        until(lambda: servers.pids().get("postgresql") not in (None, killed))
        until(lambda: _answers(c.get))
        over.set()
        for each in loads:
            each.result(20)
    connections.close_all()

    every = [op_id for ids in begun for op_id in ids]
    for op_id in every:
        c.add(1, op_id=op_id)
    assert c.read() == (len(every), len(every))


def test_expired_results_are_deleted() -> None:
    c = counter("a")
    c.add_many([(1, f"op-{number}") for number in range(50)])
    c.add(1, op_id="kept")
    execute("default", "UPDATE concord_counter_answer SET until_us = 1 WHERE call <> 'kept'")
    store = counter_store(STORE)
    assert isinstance(store, PostgresCounterStore)
    store.tidy()

    assert execute("default", "SELECT call FROM concord_counter_answer") == [("kept",)]
    assert c.add(1, op_id="kept") == 51
    assert c.add(1, op_id="op-3") == 52


def test_calls_in_transactions_delete_expired_results(monkeypatch: pytest.MonkeyPatch) -> None:
    c = counter("a")
    c.add(1, op_id="old")
    execute("default", "UPDATE concord_counter_answer SET until_us = 1")
    monkeypatch.setattr(postgresql_store, "CLEANUP_SHARE", 1.0)
    with transaction.atomic():
        c.add(1, op_id="new")

    assert execute("default", "SELECT call FROM concord_counter_answer") == [("new",)]


def test_cleanup_keeps_up_with_batches() -> None:
    c = counter("a")
    for _ in range(3):
        execute("default", "UPDATE concord_counter_answer SET until_us = 1")
        c.add_many([1] * 100)

    assert execute("default", "SELECT count(*) FROM concord_counter_answer") == [(100,)]


def test_cleanup_reads_no_live_results() -> None:
    execute(
        "default",
        "INSERT INTO concord_counter_answer (name, call, ending, value, version, said, until_us) "
        "SELECT 'a', n, 'done', n, n, '+1', 4e15 + n FROM generate_series(1, 5000) n",
    )
    execute("default", "ANALYZE concord_counter_answer")

    clean_up = partial(execute, "default", postgresql_store.CLEAN_UP)
    assert rows_read("concord_counter_answer", clean_up) == 0


def test_inside_a_transaction_only_op_ids_are_remembered() -> None:
    c = counter("a")
    with transaction.atomic():
        c.add(1)
        c.add(2, op_id="two")

    assert execute("default", "SELECT call FROM concord_counter_answer") == [("two",)]


def test_events_are_written_to_the_shared_event_table() -> None:
    counter("a").add(5, op_id="five")

    rows = execute(
        "default",
        "SELECT kind, name, version, data->>'id', (data->>'before')::int, (data->>'after')::int "
        "FROM concord_event WHERE object = 'counter'",
    )
    assert rows == [("counter.added", f"{STORE} a", 1, "five", 0, 5)]


def test_caller_that_omits_the_shards_is_rejected() -> None:
    for number in range(32):
        counter("a", shards=4).add(op_id=f"op-{number}")
    plain = counter("a")

    for call in (lambda: plain.add(1), lambda: plain.set(1), lambda: plain.compare_and_set(32, 1)):
        with pytest.raises(InvalidArgument, match="shards"):
            call()
    assert plain.get() == 32


def test_batches_over_several_shards_do_not_deadlock() -> None:
    c = counter("a", shards=8)
    batch = [[(1, f"{who}-{number}") for number in range(30)] for who in range(4)]

    answers = at_once(*[lambda each=each: c.add_many(each) for each in batch])

    assert all(isinstance(each, int) for several in answers for each in several)
    assert c.get() == 120


def test_missing_tables_error_suggests_migrate() -> None:
    with replaced_database("default"):
        with pytest.raises(StoreUnavailable, match="migrate"):
            counter("a").add(1)
        with pytest.raises(StoreUnavailable, match="migrate"), transaction.atomic():
            counter("a").add(1)

        call_command("migrate", "coordination", verbosity=0)
        assert counter("a").add(1) == 1
