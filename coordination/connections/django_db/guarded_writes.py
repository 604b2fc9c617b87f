"""Runs each write outside a transaction in one of its own, if the code holds a lock.

The lock then guards that transaction like any other. One transaction around all of the lock's code
would keep row locks during slow calls, and would hide the writes from other processes.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache
from typing import Any

from django.db import connections
from psycopg.pq import TransactionStatus

from coordination.connections.django_db import guard_scopes, patches, stray_writes, testcase
from coordination.connections.django_db.atomic_blocks import close_if_left_open
from coordination.connections.django_db.own_atomic import OwnAtomic
from coordination.kernel import sql_write_detection


@cache
def install() -> None:
    """Apply the patches. A process that acquires no lock needs none."""
    patches.around_each_statement(_execute)
    patches.before_each_driver_call(_check_driver_call)


def _execute(execute: Callable[[], Any], cursor: Any, sql: object, _is_many: bool) -> Any:
    connection = cursor.db
    if (text := _guarded_text(connection, sql)) is None:
        return execute()
    fits = sql_write_detection.fits_in_transaction(text, connection.vendor)
    if not (fits and _can_begin(connection, text)):
        guard_scopes.require_held(may_have_lapsed=False, asks_store=not fits)
        return execute()
    with close_if_left_open(connection.alias), _as_in_autocommit(connection):
        # The log has the statement itself, because Django records it further out.
        return patches.run_unlogged(connection, _execute_in_transaction, execute, connection)


def _execute_in_transaction(execute: Callable[[], Any], connection: Any) -> Any:
    has_errors = False
    try:
        with OwnAtomic(connection.alias):
            try:
                guard_scopes.attach(connection)
                return execute()
            finally:
                has_errors = connection.errors_occurred
    finally:
        # The end of a transaction clears this, and `close_old_connections()` would keep a standby.
        connection.errors_occurred |= has_errors


def _check_driver_call(connection: Any, sql: object) -> None:
    # The caller goes on using the statement after this call, so no transaction can enclose it.
    if _guarded_text(connection, sql) is not None:
        guard_scopes.require_held(may_have_lapsed=False)


def _guarded_text(connection: Any, sql: object) -> str | None:
    """Return the statement if it may commit a write of the project's under a lock."""
    if not guard_scopes.may_be_guarded():
        return None
    is_autocommit = connection.autocommit and not connection.in_atomic_block
    if not (is_autocommit or testcase.wraps_directly(connection)):
        return None
    text = stray_writes.sql_text(sql, connection)
    tables = sql_write_detection.changed_tables_quickly(text, connection.vendor)
    return text if stray_writes.has_project_table(tables) and guard_scopes.is_guarded() else None


def _can_begin(connection: Any, text: str) -> bool:
    """Return whether a transaction around the statement keeps its effect and its result."""
    # SQLite cannot commit before the caller has fetched the rows of RETURNING.
    if connection.vendor == "sqlite" or connection is not connections[connection.alias]:
        return False
    if connection.vendor == "postgresql" and connection.autocommit:
        session = connection.connection.pgconn  # on which the project may have sent BEGIN itself
        if session.pipeline_status or session.transaction_status != TransactionStatus.IDLE:
            return False
    return not sql_write_detection.controls_transaction(text, connection.vendor)


@contextmanager
def _as_in_autocommit(connection: Any) -> Iterator[None]:
    """Suspend the alias's `isolation_level`, which psycopg applies only to a transaction."""
    session = connection.connection
    level = session.isolation_level if connection.vendor == "postgresql" else None
    if level is None or not connection.autocommit:
        yield
        return
    try:
        session.isolation_level = None
        yield
    finally:
        if session.pgconn.transaction_status == TransactionStatus.IDLE:  # else it is to be closed
            session.isolation_level = level
