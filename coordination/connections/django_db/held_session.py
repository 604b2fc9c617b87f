"""Runs separate transactions on a PostgreSQL session, without giving up its server connection.

A transaction pooler hands an idle server connection to the next client, which may then wait for the
very prepared transaction that this session is about to finish. Each request therefore ends with
BEGIN.
"""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

import django.db
import psycopg
from psycopg.generators import fetch_many
from psycopg.pq import TransactionStatus

from coordination.connections.django_db import patches
from coordination.connections.django_db.pending_query import PendingQuery, TextRows
from coordination.connections.django_db.pipeline import (
    REACH_TABLES,
    STANDALONE,
    Pipeline,
    StatementBatch,
    wait,
)
from coordination.connections.django_db.polling import wait_until
from coordination.connections.statements import Statement
from coordination.runtime import clock, deadlines

_HOLD = ("BEGIN", "SET LOCAL idle_in_transaction_session_timeout = '30s'")
HOLD = "; ".join(_HOLD)
"""Keeps the server connection after a transaction has ended in the same message."""
_BEGIN = "BEGIN ISOLATION LEVEL READ COMMITTED; SELECT set_config('lock_timeout', '{}', true), {}"
_PID_MAX = 2**22


def is_idle(connection: Any) -> bool:
    """Return whether the connection has a session without a transaction or a pending reply."""
    return _status(connection) == TransactionStatus.IDLE


def is_responsive(connection: Any) -> bool:
    """Return whether the connection has a session that can take a request."""
    return _status(connection) not in (TransactionStatus.ACTIVE, TransactionStatus.UNKNOWN)


def seems_pooled(raw: Any) -> bool:
    """Return whether the session's process id is a pooler's random number. Sends nothing."""
    return not 0 < raw.pgconn.backend_pid <= _PID_MAX


def query(connection: Any, sql: str, *, until: float) -> list[TextRows]:
    """Roll back any open transaction, and run the statements as one of their own.

    Return the rows of each statement that has a result. Raises Django's errors.
    """
    begin = _BEGIN.format(max(1, int((until - clock.monotonic()) * 1000)), REACH_TABLES)
    text = "; ".join([*_rollback(connection), begin, sql, "COMMIT", HOLD])
    return PendingQuery(connection, text.encode()).results(until=until)[1:]


def start_command(connection: Any, command: str, *, until: float, holds: bool) -> StatementBatch:
    """Send COMMIT PREPARED or ROLLBACK PREPARED, which only a pipeline can combine with others."""
    commands = [*_rollback(connection), command, *(_HOLD if holds else ())]
    with connection.wrap_database_errors:
        pipeline = Pipeline(patches.session_of(connection))
    # With `own_transaction`, an idle session is not sent BEGIN although its autocommit is off.
    return pipeline.send(
        connection, [*map(Statement, commands)], deadline=until, own_transaction=is_idle(connection)
    )


def send(connection: Any, sql: str, *, until: float) -> Callable[[], object]:
    """Send statements as they are. Return the function that waits, and raises their error."""
    if sql.startswith(STANDALONE) and not is_idle(connection):
        return partial(_wait_for, start_command(connection, sql, until=until, holds=False))
    return partial(PendingQuery(connection, sql.encode()).results, until=until)


def discard_reply(connection: Any, *, until: float) -> None:
    """Wait for the reply to a request whose caller was interrupted, or else end the session."""
    if (pending := patches.state_of(connection).pending) is not None:
        deadlines.run(pending.drain, until=until)
    elif _status(connection) == TransactionStatus.ACTIVE:
        raw = patches.session_of(connection)
        with suppress(psycopg.Error):
            wait_until(raw, until, fetch_many(raw.pgconn))


def release(connection: Any, *, until: float) -> None:
    """Leave the session idle, or else end it."""
    if is_responsive(connection) and not is_idle(connection):
        with suppress(django.db.Error):
            PendingQuery(connection, b"ROLLBACK").results(until=until)
    if not is_idle(connection):
        end(connection)


def end(connection: Any) -> None:
    """End the session at once. Django learns of that with the next use, or with `close()`."""
    if (raw := patches.session_of(connection)) is not None:
        raw.pgconn.finish()


def _wait_for(request: StatementBatch) -> None:
    wait(request)
    request.replies()


def _rollback(connection: Any) -> list[str]:
    return [] if is_idle(connection) else ["ROLLBACK"]


def _status(connection: Any) -> int:
    raw = patches.session_of(connection)
    if raw is None or raw.closed:
        return TransactionStatus.UNKNOWN
    if raw.pgconn.pipeline_status:
        return TransactionStatus.ACTIVE
    return int(raw.pgconn.transaction_status)
