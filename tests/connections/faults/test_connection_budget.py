"""All primitives of a process share one bounded pool of PostgreSQL connections."""

import os
from collections import deque
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from threading import Event

import psycopg
import pytest
from django.db import connection, connections

from coordination import counter, lock, queue
from coordination.connections import bounded_pool
from coordination.connections.postgresql import process_pool
from coordination.connections.postgresql.pool import SHARE_MAX, PostgreSQLPool, pool_of
from coordination.connections.shared_connections import close_idle, shared_connections
from coordination.consensus import register
from coordination.exceptions import StoreUnavailable
from coordination.runtime import clock
from tests.support.threads import at_once
from tests.support.transactions.ledger import execute
from tests.support.waiting import pass_time, until

pytestmark = pytest.mark.django_db(transaction=True)

LONG_MS = 60_000
ORDINARY_MAX = process_pool.OPEN_MAX - bounded_pool.URGENT_RESERVE


@pytest.fixture(autouse=True)
def _new_pool(monkeypatch, transactional_db):
    # The idle sessions of earlier tests would use up the connection limits that these tests set.
    process_pool.drop_all()
    close_idle()
    connection.ensure_connection()  # before the name changes, so that it is not counted
    monkeypatch.setitem(connection.settings_dict["OPTIONS"], "application_name", "budget")
    monkeypatch.setattr(process_pool, "_pools", {})
    yield
    process_pool.drop_all()
    close_idle()
    until(lambda: sessions() == 0)


def sessions(condition="true"):
    ours = "datname = current_database() AND application_name = 'budget'"
    return execute(
        "default", f"SELECT count(*) FROM pg_stat_activity WHERE {ours} AND {condition}"
    )[0][0]


def new_primitive():
    return PostgreSQLPool("default", store="database")


def session_id(primitive=None, sleep_s=0, **options):
    sql = "SELECT pg_backend_pid(), pg_sleep(%s)"
    return (primitive or new_primitive()).value(
        sql, [sleep_s], **{"deadline_ms": LONG_MS} | options
    )


def never_grow_for(monkeypatch, *limits):
    for name in (*limits, "URGENT_STUCK_S", "URGENT_WAIT_S"):
        monkeypatch.setattr(bounded_pool, name, 60)


@contextmanager
def blocked_calls(primitives, *, running):
    """Make one call through each of `primitives`, and wait until `running` of them are blocked."""
    execute("default", "SELECT pg_advisory_lock(1)")
    sql = "SELECT pg_advisory_xact_lock_shared(1)"
    with ThreadPoolExecutor(len(primitives)) as threads:
        calls = [
            threads.submit(primitive.rows, sql, deadline_ms=LONG_MS) for primitive in primitives
        ]
        try:
            until(lambda: sessions("wait_event = 'advisory'") == running)
            yield
        finally:
            execute("default", "SELECT pg_advisory_unlock(1)")
    for call in calls:
        call.result()


@contextmanager
def altered_database(option, value, default):
    alter = f'ALTER DATABASE "{connection.settings_dict["NAME"]}" {option}'
    with closing(psycopg.connect(os.environ["DATABASE_URL"], autocommit=True)) as owner:
        owner.execute(f"{alter} {value}")
        try:
            yield
        finally:
            owner.execute(f"{alter} {default}")


def refused_connections():
    return altered_database("ALLOW_CONNECTIONS", "false", "true")


def test_primitives_share_one_connection(monkeypatch):
    never_grow_for(monkeypatch, "STUCK_S", "WAIT_S")
    with lock("budget", using="database"):
        counter("budget", using="database").add(1)
        queue("budget", using="database").publish("body")
        register("budget", using="database").decide("value")

    assert sessions() == 1


def test_waiters_for_locks_and_messages_share_one_listener():
    messages = queue("budget", using="database")
    with ThreadPoolExecutor(2) as threads:
        with lock("budget", using="database"):
            grant = threads.submit(lock("budget", using="database", wait=60).acquire)
            reserved = threads.submit(messages.reserve, wait=60)
            until(lambda: lock("budget", using="database").info().waiters)
            until(lambda: messages.store._listener.is_receiving and messages.store._wakeups)
            listeners = until(lambda: sessions("starts_with(query, 'LISTEN')"))
        messages.publish("body")
        grant.result().release()

    assert listeners == 1
    assert reserved.result()[0].body == "body"


def test_consumer_leaves_its_listener_to_a_nearly_full_server_but_a_lock_waiter_does_not(
    monkeypatch,
):
    def listeners():
        return sessions("starts_with(query, 'LISTEN')")

    messages = queue("budget", using="database")
    listener = messages.store._listener
    with ThreadPoolExecutor(2) as threads:
        reserved = threads.submit(messages.reserve, wait=90)
        until(lambda: listener.is_receiving and listeners() == 1)
        with altered_database("CONNECTION LIMIT", 3, -1):
            until(lambda: not (listener.is_receiving or listeners()), within_s=20)
            messages.publish("body")
            assert reserved.result()[0].body == "body"
        monkeypatch.setattr(process_pool.ProcessPool, "is_server_nearly_full", True)
        with lock("budget", using="database"):
            grant = threads.submit(lock("budget", using="database", wait=60).acquire)
            until(lambda: listener.is_receiving)
        grant.result().release()


def test_stall_does_not_take_the_last_connections_but_a_blocked_call_does(monkeypatch):
    first = session_id()
    monkeypatch.setattr(process_pool.ProcessPool, "is_server_nearly_full", True)

    assert set(at_once(*[lambda: session_id(sleep_s=0.4)] * 2)) == {first}
    with blocked_calls([new_primitive()], running=1):
        assert session_id() != first


def test_overlapping_calls_take_turns(monkeypatch):
    never_grow_for(monkeypatch, "STUCK_S", "WAIT_S", "BACKLOG_S")

    assert len(set(at_once(*[lambda: session_id(sleep_s=0.01)] * 8))) == 1


@pytest.mark.parametrize(("limit", "grows"), [(-1, True), (3, False)])
def test_queue_of_callers_takes_only_connections_that_the_server_can_spare(
    monkeypatch, limit, grows
):
    def keep_calling():
        return {session_id(sleep_s=0.01) for _ in range(8)}

    never_grow_for(monkeypatch, "STUCK_S", "WAIT_S")
    session_id()  # Connect first, because other sessions may still count against the limit.
    with altered_database("CONNECTION LIMIT", limit, -1):
        used = set().union(*at_once(*[keep_calling] * 10))

    assert (len(used) > 1) == grows


def test_connections_that_bypassed_blocked_calls_close_at_once(monkeypatch):
    monkeypatch.setattr(bounded_pool, "SHRINK_EVERY_S", 600)
    never_grow_for(monkeypatch, "BACKLOG_S")
    with blocked_calls([new_primitive()] * 3, running=3):
        pass

    assert pool_of("default").size == 1


def test_pool_shrinks_and_closes_without_a_further_call(monkeypatch):
    monkeypatch.setattr(bounded_pool, "SHRINK_EVERY_S", 0.5)
    with blocked_calls([new_primitive()] * 3, running=3):
        pool_of("default")._needed = 3  # as after a lasting queue of callers

    until(lambda: sessions() == 1)
    pool_of("default")._idle_s = 0
    until(lambda: sessions() == 0)


def test_blocked_calls_of_one_primitive_do_not_starve_another(monkeypatch):
    monkeypatch.setattr(bounded_pool, "WAIT_S", 0)
    with blocked_calls([new_primitive()] * 20, running=SHARE_MAX):
        assert counter("budget", using="database").add(1) == 1


def test_full_pool_still_renews_leases(monkeypatch):
    monkeypatch.setattr(bounded_pool, "WAIT_S", 0)
    messages = queue("budget", using="database")
    messages.publish("body")
    (message,) = messages.reserve()
    lease_end = "SELECT until_us FROM concord_lock_claim"
    with (
        lock("budget", using="database", ttl=6) as grant,
        blocked_calls([new_primitive() for _ in range(20)], running=ORDINARY_MAX),
    ):
        before = execute("default", lease_end)
        with pytest.raises(StoreUnavailable, match="connections are in use"):
            session_id(deadline_ms=100)
        message.extend()
        until(lambda: execute("default", lease_end) > before)

        grant.ensure_held()
        assert sessions() <= process_pool.OPEN_MAX


def test_calls_go_on_when_the_server_refuses_connections(monkeypatch):
    monkeypatch.setattr(bounded_pool, "WAIT_S", 0)
    first = session_id()

    with refused_connections():
        assert set(at_once(*[lambda: session_id(sleep_s=0.02)] * 8)) == {first}


def test_loops_go_on_when_the_server_refuses_connections(monkeypatch):
    def borrow():
        with shared_connections():
            return execute("default", "SELECT pg_backend_pid(), pg_sleep(0.02)")[0][0]

    monkeypatch.setattr(bounded_pool, "WAIT_S", 0)
    close_idle()
    first = at_once(borrow)

    with refused_connections():
        assert at_once(*[borrow] * 6) == first * 6


def test_refused_call_waits_for_a_connection_that_is_just_changing_hands(monkeypatch):
    monkeypatch.setattr(bounded_pool, "WAIT_S", 0)
    primitive = new_primitive()
    pool = pool_of("default")
    deadline = clock.monotonic() + 60
    first = bounded_pool.Loan()
    second = bounded_pool.Loan()
    only = pool.acquire(first, lambda: primitive.open(deadline), deadline)
    is_in_transit = Event()

    class SlowDeque(deque):
        def append(self, released):
            is_in_transit.set()
            pass_time(0.1)
            super().append(released)

    def refuse():
        threads.submit(pool.release, first, reuse=True)
        is_in_transit.wait()
        raise ConnectionRefusedError

    pool._idle = SlowDeque()
    with ThreadPoolExecutor(1) as threads:
        assert pool.acquire(second, refuse, deadline) is only
    pool.release(second, reuse=False)


def test_renewal_goes_first_when_the_pool_cannot_grow():
    def call(urgent):
        return new_primitive().value("SELECT clock_timestamp()", deadline_ms=LONG_MS, urgent=urgent)

    session_id()
    pool = pool_of("default")
    pool._refused_until = float("inf")
    with ThreadPoolExecutor(2) as threads, blocked_calls([new_primitive()], running=1):
        ordinary = threads.submit(call, urgent=False)
        until(lambda: len(pool._waiting) == 1)
        renewal = threads.submit(call, urgent=True)
        until(lambda: len(pool._waiting) == 2)

    assert renewal.result() < ordinary.result()


def test_refusal_is_reported_if_no_connection_is_open():
    with refused_connections(), pytest.raises(StoreUnavailable, match="not currently accepting"):
        session_id()


@pytest.mark.parametrize(("options", "prepared"), [({}, 1), ({"prepare_threshold": None}, 0)])
def test_statements_are_prepared_unless_the_project_forbids_it(monkeypatch, options, prepared):
    monkeypatch.setitem(connections.settings["default"], "OPTIONS", options)
    count = "SELECT count(*) FROM pg_prepared_statements"

    assert new_primitive().value(count, deadline_ms=LONG_MS) == prepared
