"""Inspects and repairs the state of `atomic()` blocks, and runs code outside of them."""

from collections.abc import Container, Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Any

from django.db import DatabaseError, Error, connections, models
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.transaction import TransactionManagementError
from psycopg import ClientCursor
from psycopg.pq import TransactionStatus

from coordination.connections import psycopg_patches
from coordination.connections.django_db import patches, tenants, testcase
from coordination.connections.django_db.database import (
    close_if_in_transaction,
    has_transaction,
    in_transaction,
)
from coordination.connections.django_db.deadlines import (
    atomic_with_deadline,
    close_if_streaming,
    translate_timeouts,
)
from coordination.connections.django_db.lifecycle import settings_without_pool, without_pool
from coordination.connections.django_db.own_atomic import OwnAtomic
from coordination.connections.django_db.transaction_events import group_of, has_failed

# A write to a foreign table gets no transaction id, but takes a lock.
_HAS_WRITTEN = """
SELECT pg_current_xact_id_if_assigned() IS NOT NULL OR EXISTS (
    SELECT FROM pg_foreign_table f JOIN pg_locks l ON l.relation = f.ftrelid
    WHERE l.pid = pg_backend_pid() AND l.mode IN ('RowExclusiveLock', 'AccessExclusiveLock'))"""


def open_aliases() -> list[str]:
    """Return the database aliases on which this thread is inside `atomic()`.

    The block that Django's `TestCase` wraps around a test does not count.
    """
    aliases = []
    for connection in connections.all(initialized_only=True):
        if (dormant := patches.trapped_alias(connection)) is not None:
            aliases.append(dormant)
        elif connection.in_atomic_block and not testcase.wraps_directly(connection):
            aliases.append(connection.alias)
    return aliases


@contextmanager
def keep_usable(using: str, *conflicts: type[Exception]) -> Iterator[None]:
    """Keep the enclosing `atomic()` block usable if one of the `conflicts` exceptions is raised.

    Django treats any error inside `save()` as a database error and marks the block for rollback. A
    conflict only means that an UPDATE matched no row. The transaction is intact, so the caller may
    catch the exception and continue.
    """
    connection = connections[using]
    was_usable = connection.in_atomic_block and not connection.get_rollback()
    try:
        yield
    except conflicts:
        if was_usable:
            connection.set_rollback(False)
        raise


@contextmanager
def guarded_save(
    model: type[models.Model], using: str, *conflicts: type[Exception]
) -> Iterator[None]:
    """Wrap the save of a `model` row, so that a rejected save writes nothing.

    `conflicts` are the exception classes with which the save can be rejected. After one of them, an
    enclosing `atomic()` block stays usable. Raises OutcomeUnknown or StoreUnavailable if the server
    does not respond.
    """
    # With multi-table inheritance, one table may have been written before the conflict.
    concrete = model._meta.concrete_model
    if concrete is not None and concrete._meta.parents:
        with atomic_with_deadline(using):
            yield
    else:
        with translate_timeouts(using), keep_usable(using, *conflicts):
            yield


@contextmanager
def close_if_left_open(using: str) -> Iterator[None]:
    """Close the database connection if the block begins a transaction and leaves it open.

    That happens when a signal handler raises while Django is entering or leaving `atomic()`. Unless
    the connection is replaced, no new transaction could begin on it.
    """
    in_outer_transaction = in_transaction(using)
    try:
        yield
    finally:
        if not in_outer_transaction:
            close_if_in_transaction(using)


@contextmanager
def outside_transaction(using: str) -> Iterator[None]:
    """Run the block in autocommit mode, on a temporary connection if a transaction is open."""
    if not in_transaction(using):
        yield
        return
    original, temporary = connections[using], without_pool(using)
    temporary.settings_dict["AUTOCOMMIT"] = True
    try:
        patches.set_connection(using, temporary)
        yield
    finally:
        patches.set_connection(using, original)
        temporary.close()


def used_connections() -> list[BaseDatabaseWrapper]:
    """Return this thread's connections, apart from those that are dormant in a block."""
    opened = connections.all(initialized_only=True)
    return [each for each in opened if patches.trapped_alias(each) is None]


def is_doomed(connection: BaseDatabaseWrapper) -> bool:
    """Return whether the current work of the open transaction can only roll back."""
    is_closed = connection.in_atomic_block and connection.closed_in_transaction
    return connection.needs_rollback or is_closed or has_failed(connection)


@contextmanager
def protect_transactions(*, ended: Container[str] = ()) -> Iterator[None]:
    """Keep a database error in the block from breaking the thread's open transactions.

    The transactions of the databases `ended` are over. If their autocommit is off, the block gets
    another connection, so that it begins no transaction that the caller would have to end.
    """
    with ExitStack() as stack:
        for connection in filter(has_transaction, used_connections()):
            group = group_of(connection)
            if is_doomed(connection) or (group is not None and not group.can_commit()):
                continue
            if connection.in_atomic_block or is_idle_in_transaction(connection):
                # With autocommit off, leaving this level would also end the one that is exiting.
                stack.callback(setattr, connection, "in_atomic_block", connection.in_atomic_block)
                stack.enter_context(OwnAtomic(connection.alias))
            elif connection.alias in ended:
                stack.enter_context(outside_transaction(connection.alias))
        yield


def swap_in_spare(other: BaseDatabaseWrapper) -> BaseDatabaseWrapper:
    """Replace this thread's connection `other` with a separate one to the same database.

    This keeps other work out of the transaction that is open on `other`. Return the replacement,
    which connects on first use.
    """
    # Creating a connection object takes about 30 µs and it is seldom used, so it is cached.
    spare: BaseDatabaseWrapper = patches.state_of(other).spare or without_pool(other.alias)
    spare.settings_dict = settings_without_pool(other)  # a password may have been rotated since
    if other.alias in tenants.aliases():
        spare.set_tenant(other.tenant, other.include_public_schema)  # type: ignore[attr-defined]
    patches.set_connection(other.alias, spare)
    return spare


def swap_back(other: BaseDatabaseWrapper, substitute: BaseDatabaseWrapper) -> None:
    """Undo `swap_in_spare`."""
    patches.set_connection(other.alias, other)
    if substitute.connection is None:
        patches.state_of(other).spare = substitute  # never connected, so it can be reused
    else:
        patches.state_of(other).spare = None
        substitute.close()


def has_begun(connection: BaseDatabaseWrapper) -> bool:
    """Return whether a PostgreSQL session has sent a statement since `atomic()` was entered."""
    raw = patches.session_of(connection)
    return raw is not None and raw.pgconn.transaction_status != TransactionStatus.IDLE


def is_idle_in_transaction(connection: BaseDatabaseWrapper) -> bool:
    """Return whether this is a PostgreSQL session whose open transaction can take a statement."""
    if connection.vendor != "postgresql" or patches.session_of(connection) is None:
        return False
    raw = connection.connection
    is_busy = raw.lock.locked() or raw.pgconn.pipeline_status
    return not is_busy and raw.pgconn.transaction_status == TransactionStatus.INTRANS


def run_unobserved(connection: BaseDatabaseWrapper, sql: str, *params: object) -> tuple[Any, ...]:
    """Run PostgreSQL statements in the open transaction, and return the row of the last, if any.

    They have the time limit and the errors of the project's own queries, but are not logged.
    """
    connection.ensure_connection()
    raw = psycopg_patches.unwrap(connection.connection)
    with connection.wrap_database_errors, ClientCursor(raw) as cursor:
        cursor.execute(sql, params)
        while cursor.nextset():
            pass
        return (cursor.fetchone() or ()) if cursor.rowcount > 0 else ()


def end_unobserved(connection: Any, *, commit: bool) -> None:
    """End the transaction as `atomic()` does, but without calling the connection's `commit()`.

    Call `patches.take_atomic_state` first. Only a failed commit raises an error.
    """
    is_committed = False
    try:
        if commit:
            connection._commit()
            is_committed = True
    finally:
        if connection.closed_in_transaction:
            patches.drop_session(connection)
        elif connection.connection is not None:
            try:
                if not is_committed:
                    connection.rollback()
                connection.set_autocommit(True)
            except Error:
                connection.close()


def roll_back_to_depth(connection: BaseDatabaseWrapper, depth: int) -> bool:
    """Roll back and exit the `atomic()` blocks nested deeper than `depth`.

    Return whether there were any. This cleans up after code that called `__enter__` by hand and
    never exited. Otherwise no transaction could begin on the connection again.
    """
    has_open_blocks = len(connection.atomic_blocks) > depth
    while len(connection.atomic_blocks) > depth:
        error = TransactionManagementError("This atomic() block was entered and never exited.")
        with suppress(DatabaseError):
            connection.atomic_blocks[-1].__exit__(type(error), error, None)
    return has_open_blocks


def can_commit(connection: BaseDatabaseWrapper) -> bool:
    """Return whether a COMMIT would apply the open transaction.

    After an error that the caller has caught, PostgreSQL answers it with a silent rollback.
    """
    if connection.needs_rollback or connection.closed_in_transaction:
        return False
    if close_if_streaming(connection) or not connection.connection:
        return False
    return not has_failed(connection)


def drop_uncommitted(connection: BaseDatabaseWrapper) -> bool:
    """Close the connection if code switched its autocommit off and did not switch it back on.

    Closing rolls back the open transaction. Return whether that transaction had written anything. A
    database whose AUTOCOMMIT setting is False is left alone, as is the transaction of a `TestCase`.
    """
    if connection.connection is None or connection.autocommit or testcase.wraps(connection):
        return False
    if not connection.settings_dict["AUTOCOMMIT"]:  # this project always commits manually
        return False
    try:
        return _has_written(connection)
    finally:
        connection.close()


def _has_written(connection: BaseDatabaseWrapper) -> bool:
    """Return whether the connection's open transaction has written anything."""
    if connection.vendor != "postgresql":
        return bool(getattr(connection.connection, "in_transaction", False))
    try:
        with connection.cursor() as cursor:
            cursor.execute(_HAS_WRITTEN)
            return bool(cursor.fetchone()[0])
    except DatabaseError:  # the transaction failed, and the caller ignored the error
        return True
