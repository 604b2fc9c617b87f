"""Runs Concord's own SQL on Django's PostgreSQL connection, several statements per round trip.

The statements use the alias's connection and so share its transaction, but they bypass Django's
cursors: a pipeline costs one round trip in total, and each cursor call costs 100 µs. Every call has
a deadline. psycopg has none, so a stopped server (SIGSTOP, a frozen disk) would block the caller
forever.

If the alias's OPTIONS have a `prepare_threshold`, statements are prepared by name, which saves the
server from planning them again. Leave it out behind a transaction pooler that does not support
prepared statements.
"""

import json
from typing import Any

import psycopg
from django.db import InterfaceError, OperationalError, connections
from django.db.backends.base.base import BaseDatabaseWrapper

from coordination import runtime
from coordination.connections import database_bans, psycopg_patches
from coordination.connections.django_db import (
    lazy_transaction,
    patches,
    table_format,
    tenants,
    transaction_events,
)
from coordination.connections.django_db.connecting import connect_by
from coordination.connections.django_db.connection_state import OWN_SQL
from coordination.connections.django_db.errors import (
    UNREACHABLE,
    ConnectionLost,
    StatementError,
    translate_error,
)
from coordination.connections.django_db.lifecycle import holds_pooled
from coordination.connections.django_db.pipeline import (
    Pipeline,
    StatementBatch,
    StatementResult,
)
from coordination.connections.django_db.pipeline import wait as wait_for_batches
from coordination.connections.django_db.polling import NO_TIME_LEFT
from coordination.connections.statements import Params, Row, Statement, first_value
from coordination.exceptions import NotSupportedByStore, StoreUnavailable
from coordination.runtime import clock, deadlines, isolated_run

__all__ = [
    "UNREACHABLE",
    "ConnectionLost",
    "Statement",
    "StatementBatch",
    "StatementError",
    "StatementResult",
    "close_if_in_transaction",
    "drain",
    "has_transaction",
    "in_transaction",
    "is_done",
    "is_postgresql",
    "load_json",
    "require_postgresql",
    "require_time_left",
    "rows",
    "run",
    "start",
    "translate_error",
    "value",
    "wait",
    "wait_for",
]

CALL_DEADLINE_MS = 10_000


def run(
    using: str, *statements: Statement, deadline_ms: int = CALL_DEADLINE_MS
) -> list[StatementResult]:
    """Run `statements` on the alias's connection in one round trip, stopping at the first error.

    Outside a transaction, PostgreSQL runs them as one implicit transaction. The current call's
    deadline (see `runtime.deadlines`) shortens `deadline_ms`.

    Raises:
        StatementError: the server rejected a statement.
        ConnectionLost: the connection broke or `deadline_ms` passed. The outcome is unknown.
        StoreUnavailable: there is no connection, or it leads to a standby. Nothing was applied.
    """
    try:
        batch = start(using, *statements, deadline_ms=deadline_ms)
        wait_for_batches(batch)
    except BaseException:  # a signal handler may raise at any point
        drain()
        raise
    return batch.replies()


def rows(
    using: str, sql: str, params: Params = (), *, deadline_ms: int = CALL_DEADLINE_MS
) -> list[Row]:
    """Run one statement like `run`, and return its rows."""
    return run(using, Statement(sql, params), deadline_ms=deadline_ms)[0].rows


def value(using: str, sql: str, params: Params = (), *, deadline_ms: int = CALL_DEADLINE_MS) -> Any:
    """Run one statement like `run`, and return its first value, or None if it has no row."""
    return first_value(rows(using, sql, params, deadline_ms=deadline_ms))


def start(
    using: str,
    *statements: Statement,
    deadline_ms: int = CALL_DEADLINE_MS,
    own_transaction: bool = False,
) -> StatementBatch:
    """Send `statements` without waiting, and return the `StatementBatch` for their results.

    They run after any batch that is still pending. Server errors are raised later, by the batch's
    `replies`. A new Django cursor first waits for the batch, but one that is already open, as in
    `QuerySet.iterator()`, would fail. So `wait` or `drain` before returning to the project.

    With `own_transaction`, the statements commit by themselves even though `atomic()` is open,
    provided that nothing has been sent inside that block yet.
    """
    deadline = clock.monotonic() + deadline_ms / 1000
    connection = connections[using]
    try:
        require_time_left(using)
        pipeline = _pipeline(connection, deadline)
    except StoreUnavailable as error:
        return StatementBatch(deadline=deadline, is_done=True, error=error)
    if using in tenants.aliases() and not (own_transaction and connection.in_atomic_block):
        tenants.reach_public_schema(connection)
    return pipeline.send(connection, statements, deadline=deadline, own_transaction=own_transaction)


def wait(*batches: StatementBatch) -> None:
    """Wait until each batch is done or past its deadline. They may use several connections."""
    try:
        wait_for_batches(*batches)
    except BaseException:  # raised by a signal handler
        drain()
        raise


def drain() -> None:
    """Take this thread's connections out of pipeline mode, after a call that ended early.

    A connection whose replies do not arrive within the time for clean-up is closed.
    """
    until = clock.monotonic() + deadlines.CLEANUP_S
    for connection in connections.all(initialized_only=True):
        state = patches.existing_state(connection)
        if state is not None and state.pending is not None:
            deadlines.run(state.pending.drain, until=until)


def wait_for(batch: StatementBatch) -> StatementBatch:
    """Wait until the SQL statements in `batch` have finished, and return the batch."""
    wait(batch)
    return batch


def is_done(batch: StatementBatch) -> bool:
    """Return whether the SQL statements in `batch` have finished, without waiting."""
    if not batch.is_done and batch.pipeline is not None:
        batch.pipeline.pump()
    return batch.is_done


def is_postgresql(using: str) -> bool:
    """Return whether the database alias `using` is a PostgreSQL database, without connecting."""
    return connections[using].vendor == "postgresql"


def require_postgresql(using: str) -> None:
    """Raise NotSupportedByStore unless the database alias `using` is a PostgreSQL database."""
    if not is_postgresql(using):
        raise _no_postgresql(connections[using])


def _no_postgresql(connection: BaseDatabaseWrapper) -> NotSupportedByStore:
    return NotSupportedByStore(
        f"The database {connection.alias!r} is {connection.vendor}, but distributed transactions "
        "and the dashboard need COORDINATION['TRANSACTIONS']['USING'] to be PostgreSQL 15 or "
        "later.",
        store=connection.alias,
    )


def require_time_left(using: str) -> None:
    """Raise StoreUnavailable if the current call's deadline has passed."""
    if deadlines.is_over():
        raise StoreUnavailable(
            f"nothing was sent to database {using!r}: {NO_TIME_LEFT}",
            store=using,
            reason=NO_TIME_LEFT,
        )


def _pipeline(connection: BaseDatabaseWrapper, deadline: float) -> Pipeline:
    """Return the `Pipeline` that sends batches of SQL on this connection. Connect if necessary."""
    if connection.vendor != "postgresql":
        raise _no_postgresql(connection)
    runtime.check_fork()
    if isolated_run.current is not None:  # the project may have connected already
        database_bans.check_django_connection(connection)
    raw = _open(connection, deadline)
    table_format.require(connection)
    state = patches.state_of(connection)
    if state.member is not None:
        state.member.watch_statement(OWN_SQL)
    pipeline: Pipeline | None
    if holds_pooled(connection):
        # Prepared statements belong to the session, which Django's pool passes from thread to
        # thread. Without a pool, this reference cycle would keep the session open.
        attributes = vars(psycopg_patches.unwrap(raw))
        pipeline = attributes.get("concord_pipeline")
        if pipeline is None:
            pipeline = attributes["concord_pipeline"] = Pipeline(raw)
        pipeline.raw = raw  # a tracer may give the session a new proxy at each checkout
    else:
        if not isinstance(state.pipeline, Pipeline) or state.pipeline.raw is not raw:
            state.pipeline = Pipeline(raw)
        pipeline = state.pipeline
    return pipeline


def _open(connection: BaseDatabaseWrapper, deadline: float) -> psycopg.Connection[None]:
    if connection.in_atomic_block and connection.closed_in_transaction:
        raise StoreUnavailable(
            f"the connection to database {connection.alias!r} was closed inside atomic()",
            store=connection.alias,
        )
    if lazy_transaction.is_waiting(connection) or connection.connection is None:
        try:
            connect_by(connection, deadline, type(connection).ensure_connection)
        except (OperationalError, InterfaceError) as error:
            raise StoreUnavailable(
                f"cannot connect to database {connection.alias!r}: {error}", store=connection.alias
            ) from error
    raw: psycopg.Connection[None] = connection.connection
    if raw.closed:
        connection.close()
        return _open(connection, deadline)
    return raw


def load_json(value: Any) -> Any:
    """Decode a jsonb column. Django configures its connections to return those as text."""
    return json.loads(value) if isinstance(value, str) else value


def in_transaction(using: str) -> bool:
    """Return whether this thread has `atomic()` open, or autocommit off, on database `using`."""
    runtime.check_fork()
    return has_transaction(connections[using])


def has_transaction(connection: BaseDatabaseWrapper) -> bool:
    """Like `in_transaction`, for a connection."""
    if connection.in_atomic_block or not connection.settings_dict["AUTOCOMMIT"]:
        return True
    # Not get_autocommit(), which would connect.
    return connection.connection is not None and not connection.autocommit


def close_if_in_transaction(using: str) -> None:
    """Replace this thread's connection if Django or the driver has a transaction open.

    An interrupted `atomic()` can leave the two in disagreement, so both are checked.
    """
    connection = connections[using]
    if (group := transaction_events.group_of(connection)) is not None:
        group.abandon()
        return
    raw = connection.connection
    driver_has_one = not getattr(raw, "autocommit", True) or getattr(raw, "in_transaction", False)
    if driver_has_one or in_transaction(using):
        connection.close()
        patches.unset_connection(using)  # this also discards Django's record of the open blocks
