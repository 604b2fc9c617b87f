"""Finds out how old the data is that this thread's open transactions read.

Above READ COMMITTED, and on SQLite with a write-ahead log, a transaction keeps reading from the
snapshot of its first query. The start of the transaction is a lower bound for that moment.
"""

import math
from contextlib import suppress
from functools import cache
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.utils import load_backend
from psycopg.pq import TransactionStatus

from coordination.connections.django_db import lazy_transaction, patches, testcase
from coordination.connections.django_db.deadlines import statement_deadline
from coordination.runtime import clock

_SNAPSHOT_LEVELS = ("repeatable read", "serializable")
_AGE = "SELECT extract(epoch FROM clock_timestamp() - transaction_timestamp())"


def track_transactions() -> None:
    """Start recording when transactions begin, which only PostgreSQL can report itself."""
    for database in connections.settings.values():
        _track_engine(database["ENGINE"])


def oldest_snapshot() -> float | None:
    """Return a monotonic time before the oldest snapshot that this thread reads from, or None.

    The time is -inf if it is unknown. Raises Django's errors, like any query in the transaction.
    """
    times = [
        taken_at
        for connection in connections.all(initialized_only=True)
        if not lazy_transaction.is_waiting(connection)
        and connection.connection is not None
        and not connection.autocommit
        and not testcase.is_open(connection.alias)
        and (taken_at := _snapshot_of(connection)) is not None
    ]
    return min(times, default=None)


@cache
def _track_engine(engine: str) -> None:
    with suppress(ImproperlyConfigured):  # an unused alias may lack its driver
        backend = load_backend(engine).DatabaseWrapper
        if backend.vendor != "postgresql":
            patches.hook_backend(backend)


def _snapshot_of(connection: Any) -> float | None:
    if connection.vendor == "postgresql":
        return _postgresql_snapshot(connection)
    if connection.vendor == "sqlite":
        # In the other modes, no writer can commit while this transaction reads.
        has_snapshot = _query(connection, "PRAGMA journal_mode") == "wal"
    else:
        has_snapshot = getattr(connection, "isolation_level", None) != "read committed"
    start = patches.state_of(connection).start
    return start.at if has_snapshot and start is not None else None


def _postgresql_snapshot(connection: BaseDatabaseWrapper) -> float | None:
    connection.ensure_connection()  # waits for Concord's pending statements
    status = connection.connection.info.transaction_status
    if status != TransactionStatus.INTRANS:
        return None if status == TransactionStatus.IDLE else -math.inf
    with statement_deadline(connection.alias):
        if _query(connection, "SHOW transaction_isolation") not in _SNAPSHOT_LEVELS:
            return None
        return clock.monotonic() - float(_query(connection, _AGE))


def _query(connection: BaseDatabaseWrapper, sql: str) -> Any:
    # Django's cursor would count as one of the project's queries, and fails after set_rollback().
    with connection.wrap_database_errors:
        return connection.connection.execute(sql).fetchone()[0]
