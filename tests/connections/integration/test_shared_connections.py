"""Background threads share a few PostgreSQL sessions."""

import threading
from contextlib import suppress

import pytest
from django.db import DatabaseError, connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper

from coordination.connections import bounded_pool, read_only_sessions
from coordination.connections import shared_connections as sharing
from coordination.connections.django_db import database
from coordination.connections.django_db.deadlines import statement_deadlines
from coordination.connections.postgresql.pool import PostgreSQLPool
from coordination.connections.shared_connections import shared_connections
from tests.support.databases import ALIASES
from tests.support.runtime.forked_child import fork, succeeded
from tests.support.threads import at_once
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


@pytest.fixture(autouse=True)
def no_persistent_connections(monkeypatch):
    monkeypatch.setitem(connections.settings["default"], "CONN_MAX_AGE", 0)


def select(expression, *params):
    with connections["default"].cursor() as cursor:
        cursor.execute(f"SELECT {expression}", params)
        return cursor.fetchone()[0]


def borrow(then=lambda: None):
    """Return the server's process id of a borrowed session."""
    with shared_connections(), statement_deadlines():
        # A statement with a parameter is prepared, under a name that belongs to the session.
        statement = database.Statement("SELECT pg_backend_pid() + %s", (0,))
        ((pid,),) = database.run("default", statement, deadline_ms=240_000)[0].rows
        with shared_connections(), transaction.atomic():
            assert select("pg_backend_pid()") == pid
        then()
    return pid


def burst(threads):
    everyone = threading.Barrier(threads, timeout=30)
    return at_once(*[lambda: borrow(everyone.wait)] * threads)


def still_open(pids):
    return select("count(*) FROM pg_stat_activity WHERE pid = ANY(%s)", pids)


def test_many_threads_take_turns_on_few_sessions(monkeypatch):
    monkeypatch.setattr(bounded_pool, "STUCK_S", 60)
    monkeypatch.setattr(bounded_pool, "WAIT_S", 60)
    monkeypatch.setattr(bounded_pool, "BACKLOG_S", 60)
    sharing.close_idle()

    assert len({*at_once(*[borrow] * 6), *at_once(*[borrow] * 6)}) == 1


def test_stuck_threads_starve_no_other_and_their_sessions_expire(monkeypatch):
    monkeypatch.setattr(bounded_pool, "SHRINK_EVERY_S", 0.05)
    sharing.close_idle()
    pids = burst(5)

    until(lambda: still_open(pids) == 1)


def test_session_that_ended_while_idle_causes_no_error():
    (pid,) = at_once(borrow)
    assert select("pg_terminate_backend(%s, 30000)", pid)

    assert at_once(borrow) != [pid]


@pytest.mark.parametrize("failure", ["lost", "read-only"])
def test_failover_of_one_session_closes_the_idle_ones(failure):
    def fail():
        with suppress(DatabaseError):
            if failure == "lost":
                select("pg_terminate_backend(pg_backend_pid())")
            select("set_config('default_transaction_read_only', 'on', false)")
            select("1 FROM concord_outbox FOR UPDATE")

    pids = burst(2)
    at_once(lambda: borrow(fail))

    until(lambda: not still_open(pids))


def test_read_only_session_is_reused_until_it_is_old(monkeypatch):
    def make_read_only():
        select("set_config('default_transaction_read_only', 'on', false)")

    monkeypatch.setattr(read_only_sessions, "KEEP_S", 0)
    sharing.close_idle()
    read_only = at_once(lambda: borrow(make_read_only))
    assert at_once(borrow) == read_only

    monkeypatch.setattr(read_only_sessions, "SHARED_KEEP_S", 0)
    writable = at_once(borrow)
    assert writable != read_only
    assert at_once(borrow) == writable


def test_open_transaction_is_not_passed_on():
    first = at_once(lambda: borrow(lambda: connections["default"].cursor().execute("BEGIN")))

    assert at_once(borrow) != first


def test_own_connection_of_a_thread_stays_its_own():
    own = select("pg_backend_pid()")

    assert borrow() == own == select("pg_backend_pid()")
    assert at_once(borrow) != [own]


def test_forked_child_leaves_the_sessions_to_its_parent():
    connections.close_all()
    pid = borrow()

    assert succeeded(fork(lambda: borrow() != pid))
    assert borrow() == pid


def test_pool_that_rarely_blocks_raises_its_lock_timeout_only_for_a_retry():
    pool = PostgreSQLPool("default", store="health", rarely_blocks=True)
    times_out_once = """DO $$ BEGIN
        IF current_setting('lock_timeout') = '2500ms' THEN RAISE lock_not_available; END IF;
    END $$"""

    assert pool.rows("SHOW lock_timeout", (), deadline_ms=60_000) == [("2500ms",)]
    assert pool.rows(times_out_once, (), deadline_ms=60_000) == []


def test_later_patch_of_djangos_base_class_takes_effect(monkeypatch):
    with shared_connections():  # wraps the backend's `connect`
        pass
    called = []
    monkeypatch.setattr(BaseDatabaseWrapper, "connect", lambda self: called.append(self.alias))

    connections.create_connection("default").connect()

    assert called == ["default"]
