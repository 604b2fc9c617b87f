"""Concord's own SQL on Django's connection: pipelining, errors and deadlines."""

import itertools
import os
import signal
import tracemalloc
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime

import pytest
from django.db import InterfaceError, OperationalError, connections, transaction
from pytest_django import Settings

from coordination.connections import bounded_pool
from coordination.connections.django_db import database, pipeline
from coordination.connections.django_db.database import ConnectionLost, Statement, StatementError
from coordination.connections.postgresql import process_pool
from coordination.connections.postgresql.pool import PostgreSQLPool
from coordination.exceptions import OutcomeUnknown, StoreUnavailable
from coordination.runtime import clock
from dashboard.format.timestamps import epoch_ms
from tests.support.databases import WITH_LEDGERS
from tests.support.deadlines import within
from tests.support.environment import lacks
from tests.support.runtime.interrupting import is_interrupted
from tests.support.threads import at_once
from tests.support.transactions import ledger

pytestmark = [*WITH_LEDGERS, pytest.mark.cases(oldest="all", newest="all")]

DEADLINE_MS = 300
"""A time margin that allows for a busy machine, but is less than the slow statement's 3 s."""
ONE = Statement("SELECT 1")


@contextmanager
def stopped(using: str) -> Iterator[None]:
    """Freeze the backend process of the alias's connection, as a dead disk would."""
    with stopped_processes(database.run(using, Statement("SELECT pg_backend_pid()"))[0].rows[0][0]):
        yield


@contextmanager
def stopped_processes(*pids: int) -> Iterator[None]:
    for pid in pids:
        os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


@pytest.mark.cases(ci=1)
@pytest.mark.alone
@pytest.mark.parametrize("statements", [1, 5])
def test_frozen_server_times_out_at_the_deadline(statements: int) -> None:
    with stopped("bank_a"), within(DEADLINE_MS / 1000):
        with pytest.raises(ConnectionLost, match="deadline") as lost:
            database.run("bank_a", *[ONE] * statements, deadline_ms=DEADLINE_MS)
    assert lost.value.applied is None
    assert database.run("bank_a", ONE)[0].rows == [(1,)]


@pytest.mark.alone
def test_slow_statement_times_out_at_the_deadline() -> None:
    with within(DEADLINE_MS / 1000), pytest.raises(ConnectionLost):
        database.run("bank_a", Statement("SELECT pg_sleep(3)"), deadline_ms=DEADLINE_MS)
    assert database.run("bank_a", ONE)[0].rows == [(1,)]


@pytest.mark.alone
def test_one_frozen_server_does_not_hold_up_the_others() -> None:
    with stopped("bank_a"), within(DEADLINE_MS / 1000):
        batches = [
            database.start(using, ONE, deadline_ms=DEADLINE_MS) for using in ("bank_a", "bank_b")
        ]
        database.wait(*batches)
        assert batches[1].replies()[0].rows == [(1,)]
        with pytest.raises(ConnectionLost):
            batches[0].replies()


@pytest.mark.alone
def test_a_server_that_freezes_inside_a_block_leaves_a_usable_connection() -> None:
    with within(DEADLINE_MS / 1000), pytest.raises(ConnectionLost):
        with transaction.atomic(using="bank_a"), stopped("bank_a"):
            database.run("bank_a", ONE, deadline_ms=DEADLINE_MS)

    assert not connections["bank_a"].in_atomic_block
    assert database.run("bank_a", ONE)[0].rows == [(1,)]


def test_a_connection_the_server_has_ended_is_lost_and_then_replaced() -> None:
    pid = database.run("bank_a", Statement("SELECT pg_backend_pid()"))[0].rows[0][0]
    database.run("bank_b", Statement("SELECT pg_terminate_backend(%s, 5000)", (pid,)))

    with pytest.raises(ConnectionLost):
        database.run("bank_a", ONE)
    assert database.run("bank_a", ONE)[0].rows == [(1,)]


def test_transaction_timeout_raises_connection_lost() -> None:
    if connections["bank_a"].pg_version < 170_000:
        pytest.skip(lacks("transaction_timeout needs PostgreSQL 17"))
    database.run("bank_a", Statement("SET transaction_timeout = 100"))

    with pytest.raises(ConnectionLost, match="transaction timeout"):
        database.run("bank_a", Statement("SELECT pg_sleep(5)"))
    assert database.run("bank_a", ONE)[0].rows == [(1,)]


def test_connection_closed_inside_atomic_is_unavailable_until_the_block_exits() -> None:
    with suppress(InterfaceError, OperationalError), transaction.atomic(using="bank_a"):
        connections["bank_a"].connection.close()
        with pytest.raises(StoreUnavailable, match=r"'bank_a' was closed inside atomic\(\)"):
            database.run("bank_a", ONE)
    assert database.run("bank_a", ONE)[0].rows == [(1,)]


def test_no_server_at_all_means_that_nothing_was_applied() -> None:
    connection = connections["bank_a"]
    connection.close()
    port = connection.settings_dict["PORT"]
    connection.settings_dict["PORT"] = 1
    try:
        with pytest.raises(StoreUnavailable) as refused:
            database.run("bank_a", ONE)
    finally:
        connection.settings_dict["PORT"] = port
    assert refused.value.applied is False


def test_first_error_rolls_back_the_batch_and_skips_the_rest() -> None:
    add = Statement("UPDATE ledger SET amount = amount + %s", (1,))
    with pytest.raises(StatementError) as refused:
        database.run("bank_a", add, Statement("SELECT 1 / 0"), add)

    assert refused.value.sqlstate == "22012"
    assert ledger.amount("bank_a") == 100


def test_statements_join_the_enclosing_atomic_block() -> None:
    with pytest.raises(KeyError), transaction.atomic(using="bank_a"):
        database.run("bank_a", Statement("UPDATE ledger SET amount = 7"))
        assert ledger.amount("bank_a") == 7
        raise KeyError

    assert ledger.amount("bank_a") == 100


@pytest.mark.parametrize(
    "value", [None, True, 7, -(2**62), 1.5, "", "it's", "a;b", "%s", "%%", "\\", "é€𝄞", [1, 2]]
)
def test_a_value_comes_back_as_it_was_sent(value: object) -> None:
    sent = Statement("SELECT %s, '100%%', %s", (value, "after"))
    assert database.run("bank_a", sent, ONE)[0].rows == [(value, "100%", "after")]


def test_a_wrong_number_of_values_is_refused_before_anything_is_sent() -> None:
    with pytest.raises(TypeError, match="1 placeholders for 2"):
        database.run("bank_a", Statement("SELECT %s", (1, 2)))
    assert database.run("bank_a", ONE)[0].rows == [(1,)]


def backend(using: str) -> int:
    pid: int = database.run(using, Statement("SELECT pg_backend_pid()"))[0].rows[0][0]
    return pid


def test_pipelined_batches_complete_in_order() -> None:
    numbers = [database.start("bank_a", Statement("SELECT %s", (n,))) for n in range(20)]
    database.wait(numbers[-1])

    assert [each.replies()[0].rows for each in numbers] == [[(n,)] for n in range(20)]


def test_error_does_not_affect_other_batches() -> None:
    add = Statement("UPDATE ledger SET amount = amount + %s", (1,))
    first = database.start("bank_a", add)
    refused = database.start("bank_a", add, Statement("SELECT 1 / %s", (0,)), add)
    last = database.start("bank_a", add, Statement("SELECT amount FROM ledger"))
    database.wait(first, refused, last)

    with pytest.raises(StatementError, match="division by zero"):
        refused.replies()
    assert last.replies()[1].rows == [(102,)]


def test_django_cursor_waits_for_pending_batches() -> None:
    database.start("bank_a", Statement("SELECT pg_sleep(0.1)"))
    database.start("bank_a", Statement("UPDATE ledger SET amount = 7"))

    assert ledger.amount("bank_a") == 7


def test_atomic_can_start_after_an_unawaited_batch() -> None:
    database.start("bank_a", Statement("UPDATE ledger SET amount = 7"))
    with pytest.raises(KeyError), transaction.atomic(using="bank_a"):
        database.run("bank_a", Statement("UPDATE ledger SET amount = 8"))
        raise KeyError

    assert ledger.amount("bank_a") == 7


def test_own_transaction_survives_the_rollback_of_atomic() -> None:
    with pytest.raises(KeyError), transaction.atomic(using="bank_a"):
        database.start("bank_a", Statement("UPDATE ledger SET amount = 7"), own_transaction=True)
        database.run("bank_a", Statement("UPDATE ledger SET amount = amount + 1"))
        raise KeyError

    assert ledger.amount("bank_a") == 7


def test_closing_the_connection_fails_pending_batches() -> None:
    pending = database.start("bank_a", Statement("SELECT pg_sleep(0.1)"))
    connections["bank_a"].close()

    assert ledger.amount("bank_a") == 100
    database.wait(pending)
    with pytest.raises(ConnectionLost):
        pending.replies()


def test_lost_connection_fails_every_pending_batch() -> None:
    pid = backend("bank_a")
    pending = [database.start("bank_a", Statement("SELECT pg_sleep(5)")) for _ in range(3)]
    database.run("bank_b", Statement("SELECT pg_terminate_backend(%s, 5000)", (pid,)))
    database.wait(*pending)

    for each in pending:
        with pytest.raises(ConnectionLost):
            each.replies()
    assert database.run("bank_a", ONE)[0].rows == [(1,)]


def test_a_signal_at_any_moment_leaves_a_usable_connection() -> None:
    def call() -> None:
        database.run("bank_a", ONE, Statement("SELECT %s", (2,)))

    for number in itertools.count(1):
        if not is_interrupted(call, pipeline, number):
            break
        raw = connections["bank_a"].connection
        assert raw is None or not raw.pgconn.pipeline_status
        assert database.run("bank_a", ONE)[0].rows == [(1,)]
        assert ledger.amount("bank_a") == 100

    assert number > 10


@contextmanager
def threshold(value: int | None) -> Iterator[None]:
    connection = connections["bank_a"]
    options = connection.settings_dict["OPTIONS"]
    original = options["prepare_threshold"]
    connection.close()
    options["prepare_threshold"] = value
    try:
        yield
    finally:
        connection.close()
        options["prepare_threshold"] = original


def prepared_statements() -> int:
    sql = "SELECT count(*) FROM pg_prepared_statements WHERE strpos(statement, '+ 1') > 0"
    count: int = ledger.execute("bank_a", sql)[0][0]
    return count


@pytest.mark.parametrize(("value", "expected"), [(5, 1), (None, 0)])
def test_statements_are_prepared_only_where_the_alias_allows_it(
    value: int | None, expected: int
) -> None:
    with threshold(value):
        for number in range(3):
            database.run("bank_a", Statement("SELECT %s + 1", (number,)))

        assert prepared_statements() == expected


def test_deallocated_statements_are_prepared_again() -> None:
    two = Statement("SELECT %s + 1", (1,))
    with threshold(5):
        database.run("bank_a", two)
        ledger.execute("bank_a", "DEALLOCATE ALL")
        with pytest.raises(StatementError, match="does not exist"):
            database.run("bank_a", two)

        assert database.run("bank_a", two)[0].rows == [(2,)]


def test_statement_skipped_after_an_error_is_prepared_on_retry() -> None:
    two = Statement("SELECT %s + 1", (1,))
    with threshold(5):
        with pytest.raises(StatementError):
            database.run("bank_a", Statement("SELECT 1 / %s", (0,)), two)

        assert database.run("bank_a", two)[0].rows == [(2,)]


def test_distinct_sql_texts_do_not_leak_memory() -> None:
    database.run("bank_a", ONE)
    tracemalloc.start()
    try:
        for number in range(300):
            database.run("bank_a", Statement(f"SELECT 'cc:{number:0100}'"))
        kept = tracemalloc.take_snapshot().filter_traces(
            [tracemalloc.Filter(inclusive=True, filename_pattern=pipeline.__file__)]
        )
    finally:
        tracemalloc.stop()

    assert sum(trace.size for trace in kept.traces) < 300 * 100


def test_without_use_tz_times_are_those_that_were_written(settings: Settings) -> None:
    settings.USE_TZ, settings.TIME_ZONE = False, "Asia/Kolkata"

    def read() -> tuple[datetime, datetime]:
        moment = "SELECT '2026-07-01 12:00:00+00'::timestamptz"
        with connections["default"].cursor() as cursor:
            cursor.execute(moment)
            (from_django,) = cursor.fetchone()
        return from_django, database.run("default", Statement(moment))[0].rows[0][0]

    ((from_django, ours),) = at_once(read)  # on a new connection

    assert ours == datetime(2026, 7, 1, 12, tzinfo=UTC)
    assert from_django.tzinfo is None
    assert epoch_ms(from_django) == epoch_ms(ours)


def test_one_timeout_drops_all_idle_connections(monkeypatch) -> None:
    monkeypatch.setattr(bounded_pool, "SHRINK_EVERY_S", 600)
    monkeypatch.setattr(bounded_pool, "BACKLOG_S", 600)
    monkeypatch.setattr(process_pool, "_pools", {})
    shared = process_pool.pool_of("default")
    shared._needed = 3  # otherwise two connections would close as soon as they are idle
    pool = PostgreSQLPool("default", store="database")
    loans = [bounded_pool.Loan() for _ in range(3)]
    deadline = clock.monotonic() + 30
    opened = [shared.acquire(loan, lambda: pool.open(deadline), deadline) for loan in loans]
    pids = [session.run(b"SELECT pg_backend_pid()", (), deadline)[0][0] for session in opened]
    for loan in loans:
        shared.release(loan, reuse=True)
    assert shared.size == 3

    with stopped_processes(*pids):
        with pytest.raises(OutcomeUnknown):
            pool.rows("SELECT 1", deadline_ms=DEADLINE_MS)
        for _ in pids:
            assert pool.value("SELECT 1") == 1
    pool.drop()
