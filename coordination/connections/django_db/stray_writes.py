"""Rejects a write that is inside a distributed transaction, but would outlast its abort.

A `WriteWatch` lives in a context variable, because the ORM runs an async caller's queries in
another thread. It checks the statements of Django's cursors. A call of Concord that follows
`atomic()`, such as `enqueue()`, bypasses those and uses `require_joined`.
"""

import os
import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, NoReturn

import psycopg.sql
from django.core.cache import caches
from django.core.cache.backends.db import BaseDatabaseCache
from django.db import DEFAULT_DB_ALIAS, connections
from django.db.transaction import TransactionManagementError

from coordination.connections.django_db import patches, testcase
from coordination.connections.django_db.transaction_events import group_of
from coordination.kernel import sql_write_detection

_OWN_TABLE_PREFIX = "concord_"
_UNKNOWN_STATEMENT = "unknown"

_watches: ContextVar[tuple[WriteWatch, ...]] = ContextVar("concord_write_watches", default=())


class WriteWatch:
    """Watches the writes of the current thread or task, until `stop`."""

    def __init__(self, label: str, advise: Callable[[str], str], *, block: object = None) -> None:
        """Begin to watch.

        Args:
            label: names the transaction in an error.
            advise: returns the sentence that says how a write to an alias can join.
            block: the block whose connections are part of the transaction, if there is one.
        """
        self.label = label
        self._advise = advise
        self._block = block
        self._pid: int | None = os.getpid()
        self.durable: set[Any] = set()
        """The connections on which the watched code has a durable block open."""
        self._rejected_in_test_case: set[Any] = set()
        patches.before_each_statement(_check_statement)
        patches.before_each_driver_call(_check_statement)
        _watches.set((*current(), self))

    @property
    def is_open(self) -> bool:
        """Whether the watch applies. A copy of the context, as in a fork, may outlive it."""
        return self._pid == os.getpid()

    def stop(self) -> None:
        """Stop watching, in every copy of the context."""
        self._pid = None
        _watches.set(current())
        # The ORM has marked the test's transaction for rollback, although nothing was sent.
        for connection in filter(testcase.wraps_directly, self._rejected_in_test_case):
            connection.needs_rollback = False
        self._rejected_in_test_case.clear()

    def allows(self, connection: Any) -> bool:
        """Return whether a write on `connection` joins the transaction, or is deliberate."""
        if connection in self.durable:
            return True
        group = group_of(connection)
        if group is None:
            return False
        return group is self._block or group in map(group_of, tuple(self.durable))

    def reject(self, what: str, connection: Any | None) -> NoReturn:
        """Raise the error for the write `what`, which has no connection if it needs no database."""
        alias = DEFAULT_DB_ALIAS
        if connection is not None:
            alias = connection.alias
            if testcase.wraps(connection) and not connection.needs_rollback:
                self._rejected_in_test_case.add(connection)
        raise TransactionManagementError(
            f"{what} is inside {self.label} but not part of it, so it would remain after an "
            f"abort. It was not made. {self._advise(alias)} To keep it whatever the outcome, put "
            f"transaction.atomic(using={alias!r}, durable=True) around it, or around the call "
            "that causes it, such as a save() with a library's signal receiver."
        )


def current() -> tuple[WriteWatch, ...]:
    """Return the watches around the current code, outermost first."""
    watches = _watches.get()
    return watches and tuple(watch for watch in watches if watch.is_open)


def require_joined(
    using: str | None, what: str, watches: Sequence[WriteWatch] | None = None
) -> None:
    """Raise TransactionManagementError if the write `what` would outlast an abort around it.

    Args:
        using: the database with whose transaction it commits, or None if it is made at once.
        what: the subject of the error's first sentence.
        watches: the caller's `current()`, if this runs in another context.
    """
    for watch in current() if watches is None else watches:
        connection = None if using is None else connections[using]
        if connection is None or not watch.allows(connection):
            watch.reject(what, connection)


@contextmanager
def unwatched() -> Iterator[None]:
    """Allow all writes, for work that is not the watched code's own."""
    watches = current()
    if not watches:
        yield
        return
    _watches.set(())
    try:
        yield
    finally:
        _watches.set(watches)  # not reset(), because a coroutine may be closed in another context


def begin_durable(connection: Any) -> None:
    """Allow the writes of the durable block that has just begun on `connection`."""
    for watch in current():
        watch.durable.add(connection)


@contextmanager
def ending_durable(connection: Any) -> Iterator[None]:
    """Undo `begin_durable`, and allow the writes of the block's commit and `on_commit` hooks."""
    for watch in current():
        watch.durable.discard(connection)
    with unwatched():
        yield


def cache_tables() -> set[str]:
    """Return the tables of Django's database caches, which even a read may change."""
    used = caches.all(initialized_only=True)
    tables = (cache._table for cache in used if isinstance(cache, BaseDatabaseCache))  # type: ignore[attr-defined]
    return {re.sub(r"\W", "_", table).lower() for table in tables}


def has_project_table(tables: set[str]) -> bool:
    """Return whether one of the tables is neither a cache's nor Concord's."""
    tables = {table for table in tables if not table.startswith(_OWN_TABLE_PREFIX)}
    return bool(tables and tables - cache_tables())


def sql_text(query: Any, connection: Any) -> str:
    """Return any query that psycopg accepts as a str. One that cannot be rendered is a write."""
    if isinstance(query, str):
        return query
    if isinstance(query, bytes):
        return query.decode(errors="replace")
    session = patches.session_of(connection) if connection.vendor == "postgresql" else None
    try:
        return psycopg.sql.as_string(query, session)
    except Exception:  # noqa: BLE001 - the driver reports it, whatever an adapter raises
        return _UNKNOWN_STATEMENT


def _check_statement(connection: Any, sql: object) -> None:
    for watch in _watches.get():
        if not watch.allows(connection) and watch.is_open and _changes_data(connection, sql):
            watch.reject(f"This write to database {connection.alias!r}", connection)


def _changes_data(connection: Any, sql: object) -> bool:
    """Return whether a statement changes more than caches and Concord's own records."""
    if sql is None:  # a stored procedure
        return True
    text = sql_text(sql, connection)
    return has_project_table(sql_write_detection.changed_tables(text, connection.vendor))
