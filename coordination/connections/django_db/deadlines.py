"""Deadlines for the queries that Django itself sends to PostgreSQL.

psycopg waits forever for a stopped server (SIGSTOP, a frozen disk), and so do the ORM and the
COMMIT of `atomic()`. The context managers here replace psycopg's `Connection.wait` for the length
of a block. SQLite needs none of this: it gives up on a locked file after its own `timeout`.
"""

import math
from collections.abc import Callable, Generator, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

import psycopg
from django.core.exceptions import ImproperlyConfigured
from django.db import Error as DjangoError
from django.db import InterfaceError, InternalError, OperationalError, connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper
from psycopg.generators import fetch_many
from psycopg.pq import TransactionStatus
from psycopg.waiting import Ready, Wait

from coordination.connections import psycopg_patches
from coordination.connections.database_errors import ErrorKind, classify, ends_session
from coordination.connections.django_db import lazy_transaction, lost_sessions, patches
from coordination.connections.django_db.connecting import connect_by
from coordination.connections.django_db.connection_state import LimitLayer, Proceed
from coordination.connections.django_db.database import (
    close_if_in_transaction,
    in_transaction,
    require_time_left,
)
from coordination.connections.django_db.errors import DatabaseOutcomeUnknown, DatabaseUnavailable
from coordination.connections.django_db.lifecycle import expire_if_read_only, reconnect_after
from coordination.connections.django_db.own_atomic import OwnAtomic
from coordination.connections.django_db.polling import (
    NO_TIME_LEFT,
    StatementTimeout,
    ready_by,
    wait_until,
)
from coordination.exceptions import CoordinationError, OutcomeUnknown, StoreUnavailable
from coordination.runtime import clock, deadlines

STATEMENT_MS = 10_000
"""How long one statement may take, including any wait for other writers of the row."""
SLOW_AFTER_S = 0.5
"""Seconds a query waits before `custom_deadline` first calls its `on_slow` callback. Most waits are
harmless, and the callback's check needs an extra connection.
"""
SLOW_EVERY_S = 4.0
"""The longest pause between two calls of `on_slow`."""
CANCEL_S = 0.25
"""Seconds that the server has to accept a request to cancel a query, and again to answer it."""


@contextmanager
def translate_timeouts(using: str) -> Iterator[None]:
    """Apply `statement_deadline`, and raise a Concord error on a timeout or a lost connection.

    The error is OutcomeUnknown, because the query may have committed. It is StoreUnavailable if
    connecting failed, or inside a transaction, which the closed connection rolls back. Both are
    also Django's OperationalError.
    """
    connection, raw = connections[using], None
    in_outer_transaction = in_transaction(using)
    require_time_left(using)
    if connection.vendor != "postgresql":
        with _closing_after_error(using, leaves_read_only=True):
            yield
        return
    try:
        with _closing_after_error(using, leaves_read_only=True), statement_deadline(using):
            # Inside a transaction, Django cannot reconnect.
            if not connection.in_atomic_block or lazy_transaction.is_waiting(connection):
                connection.close_if_health_check_failed()
                connection.ensure_connection()
            raw = connection.connection
            yield
    except (OperationalError, InterfaceError, InternalError) as error:
        if classify(error) is ErrorKind.READ_ONLY:
            raise  # the session may be closed by now, but the server did answer
        is_lost = raw is None or raw.closed or ends_session(error.__cause__)
        if not is_lost or isinstance(error, CoordinationError):
            raise
        is_unapplied = raw is None or in_outer_transaction
        raise (DatabaseUnavailable if is_unapplied else DatabaseOutcomeUnknown)(
            f"database {using!r} did not answer: {error}", store=using, reason=str(error)
        ) from error.__cause__


@contextmanager
def translate_connection_errors(using: str) -> Iterator[None]:
    """Translate timeouts, lost connections and read-only server errors into Concord's errors.

    A timeout or lost connection raises OutcomeUnknown, or StoreUnavailable inside a transaction. A
    write to a read-only database raises StoreUnavailable. Each query is limited to `STATEMENT_MS`.
    """
    in_outer_transaction = in_transaction(using)
    try:
        with translate_timeouts(using):
            yield
    except StoreUnavailable, OutcomeUnknown:
        raise
    except DjangoError as error:
        if classify(error) is ErrorKind.READ_ONLY:
            raise StoreUnavailable(
                f"database {using!r} is read-only: {error}", store=using, reason=str(error)
            ) from error
        if not isinstance(error, OperationalError | InterfaceError):
            raise
        error_class = StoreUnavailable if in_outer_transaction else OutcomeUnknown
        raise error_class(
            f"database {using!r} failed: {error}", store=using, reason=str(error)
        ) from error


@contextmanager
def atomic_with_deadline(using: str, *setup: str, is_own: bool = False) -> Iterator[None]:
    """Like `atomic()`, but limit each query to `STATEMENT_MS` and raise a Concord error on timeout.

    Use it for a write that takes several statements. `translate_timeouts` lists the errors.

    If the block begins a PostgreSQL transaction, that transaction starts with the SQL statements
    `setup`, and is ended as lost if it goes `lost_sessions.SILENCE_MS` without a statement.

    With `is_own`, the block writes Concord's rows, and ATOMIC_DATABASES does not apply.
    """
    in_outer_transaction = in_transaction(using)
    atomic = OwnAtomic(using) if is_own else transaction.atomic(using=using)
    with translate_timeouts(using), atomic:
        if not in_outer_transaction:
            transaction.on_commit(partial(lift_deadline, using), using=using)
            _claim_transaction(connections[using], setup)
        yield


@contextmanager
def _closing_after_error(using: str, *, leaves_read_only: bool = False) -> Iterator[None]:
    """Close a transaction that stays open because a signal handler raised inside `atomic()`.

    With `leaves_read_only`, also give up a session whose read-only server has rejected a write.
    """
    in_outer_transaction = in_transaction(using)
    try:
        yield
    except BaseException as error:
        if not in_outer_transaction:
            close_if_in_transaction(using)
        if leaves_read_only and classify(error) is ErrorKind.READ_ONLY:
            reconnect_after(error, using=using)
        raise


@contextmanager
def claim_inner_atomic(using: str) -> Iterator[None]:
    """Like `translate_timeouts`, for a method of Django's that may begin a transaction itself.

    That transaction is ended as lost like one of `atomic_with_deadline`.
    """
    connection, is_settled = connections[using], in_transaction(using)

    def claim_first(execute: Callable[..., Any], *args: Any) -> Any:
        nonlocal is_settled
        if not is_settled and connection.in_atomic_block:
            is_settled = True
            _claim_transaction(connection, ())
        return execute(*args)

    with translate_timeouts(using), connection.execute_wrapper(claim_first):
        yield


def _claim_transaction(connection: BaseDatabaseWrapper, setup: tuple[str, ...]) -> None:
    if connection.vendor == "postgresql":
        claim = lost_sessions.claim_transaction(connection.alias, deadlines.cap_ms(STATEMENT_MS))
        connection.ensure_connection()
        raw = psycopg_patches.unwrap(connection.connection)
        # Django's cursor might prepare the text, which fails for several statements.
        with connection.wrap_database_errors:
            raw.execute(";".join((*setup, *claim)), prepare=False).close()


@contextmanager
def atomic_with_commit_deadline(using: str) -> Iterator[None]:
    """Like `atomic()`, with a deadline for BEGIN and COMMIT but not for the block's queries."""
    block = transaction.atomic(using=using)
    with _closing_after_error(using):
        with statement_deadline(using):
            block.__enter__()
        try:
            yield
        except BaseException as error:
            with statement_deadline(using):
                block.__exit__(type(error), error, error.__traceback__)
            raise
        with statement_deadline(using):
            block.__exit__(None, None, None)


def statement_deadline(using: str) -> AbstractContextManager[None]:
    """Limit connecting and each query on the database `using` to `STATEMENT_MS` during the block.

    The current call's deadline (see `runtime.deadlines`) shortens that limit. A query that takes
    longer raises Django's OperationalError, as a lost connection does. The error's cause is
    StatementTimeout.
    """
    return _limited(connections[using])


def custom_deadline(
    connection: BaseDatabaseWrapper,
    limit_s: float,
    on_slow: Callable[[], object] | None = None,
    *,
    until: float = math.inf,
) -> AbstractContextManager[None]:
    """Like `statement_deadline`, with a limit of `limit_s` seconds for each query.

    While a query is pending, the waiting thread calls `on_slow` after `SLOW_AFTER_S` seconds, and
    again after pauses that double in length. A query inside `atomic()` is cancelled at the
    monotonic time `until`, or `CANCEL_S` after it started if that is later. A nested
    `statement_deadline` keeps all three.
    """
    return _limited(connection, limit_s, on_slow, until)


def set_block_limit(
    connection: BaseDatabaseWrapper,
    limit_s: float,
    on_slow: Callable[[], object],
    *,
    until: float,
    overrides: bool,
    while_busy: Callable[[float], None],
) -> None:
    """Like `custom_deadline`, until `clear_block_limit`. It need not nest with other limits.

    A limit that is in effect now takes precedence, unless `overrides`. Whichever applies,
    `while_busy` is called as each request begins, and about ten times a second until it ends.
    It receives the request's monotonic deadline.
    """
    if connection.vendor == "postgresql":
        innermost = _innermost_limit(connection)
        limit = Limit(limit_s, on_slow, until, innermost if overrides else None, while_busy)
        patches.state_of(connection).block_limit = limit
        _apply(connection, innermost)


def clear_block_limit(connection: BaseDatabaseWrapper) -> None:
    """Undo `set_block_limit`, if it is in effect."""
    state = patches.state_of(connection)
    if state.block_limit is not None:
        state.block_limit = None
        _apply(connection, state.call_limit)


@contextmanager
def statement_deadlines() -> Iterator[None]:
    """Apply `statement_deadline` to every database, for one pass of a background loop."""
    with ExitStack() as stack:
        for using in connections:
            with suppress(ImproperlyConfigured):  # its driver is missing, so nothing uses it
                stack.enter_context(statement_deadline(using))
        yield


@dataclass(slots=True)
class Limit:
    """The time limit of one block."""

    custom_s: float | None
    on_slow: Callable[[], object] | None
    until: float
    outer: LimitLayer | None
    while_busy: Callable[[float], None] | None = None
    timed_out: bool = False

    def next_deadline(self) -> float:
        limit_s = STATEMENT_MS / 1000 if self.custom_s is None else self.custom_s
        return deadlines.cap(clock.monotonic() + limit_s)

    def connect(self, proceed: Proceed, connection: BaseDatabaseWrapper) -> None:
        """Connect within the limit. Django reconnects by itself, as after a failed rollback."""
        if self.timed_out:  # reconnecting would double the wait
            raise StatementTimeout("the database sent no answer within the deadline")
        until = min(self.next_deadline(), clock.monotonic() + STATEMENT_MS / 1000)
        connect_by(connection, until, lambda _: proceed())
        _apply(connection, _innermost_limit(connection))


@contextmanager
def _limited(
    connection: BaseDatabaseWrapper,
    custom_s: float | None = None,
    on_slow: Callable[[], object] | None = None,
    until: float = math.inf,
) -> Iterator[None]:
    if connection.vendor != "postgresql":
        yield
        return
    outer = _innermost_limit(connection)
    if custom_s is None and (inherited := patches.state_of(connection).limit) is not None:
        custom_s = inherited.custom_s
        on_slow = inherited.on_slow
        until = inherited.until
        if custom_s == math.inf:  # only the project's own queries may be unlimited
            custom_s = STATEMENT_MS / 1000
    try:
        _apply(connection, Limit(custom_s, on_slow, until, outer))
        yield
    except DjangoError as error:
        if (raw := patches.session_of(connection)) is not None and raw.closed:
            connection.close()  # so that the next query reconnects
        elif connection.autocommit and classify(error) is ErrorKind.READ_ONLY:
            expire_if_read_only(connection, has_failed=True)
        raise
    finally:
        _apply(connection, outer)


def _innermost_limit(connection: BaseDatabaseWrapper) -> LimitLayer | None:
    return patches.state_of(connection).call_limit


def _apply(connection: BaseDatabaseWrapper, innermost: LimitLayer | None) -> None:
    """Apply a limit to the connection's current session, and to those that it opens later."""
    state = patches.state_of(connection)
    limit = state.call_limit = innermost
    if state.block_limit is not None and (limit is None or limit is state.block_limit.outer):
        limit = state.block_limit
    state.limit = limit
    if (raw := patches.session_of(connection)) is None:
        return
    if limit is None:
        psycopg_patches.restore_wait(raw)
    else:
        psycopg_patches.replace_wait(raw, partial(_wait, connection, raw))


def cancel_running_statement(connection: BaseDatabaseWrapper) -> None:
    """Cancel a statement whose caller was interrupted, for example by Celery's soft time limit.

    psycopg itself cancels only on SystemExit and KeyboardInterrupt. A statement that is not
    cancelled leaves the connection unusable. It also keeps running on the server and holds its
    locks, even after the connection is closed.
    """
    if connection.vendor == "postgresql" and (raw := patches.session_of(connection)) is not None:
        _cancel_statement(raw)


def close_if_streaming(connection: BaseDatabaseWrapper) -> bool:
    """Close the connection if a psycopg `copy()` or `stream()` is unfinished.

    Return whether the connection was closed. If it stayed open, the next statement, even a
    rollback, would wait for the unfinished operation without any timeout.
    """
    raw: psycopg.Connection[Any] | None = patches.session_of(connection)
    if connection.vendor != "postgresql" or raw is None:
        return False
    if not (raw.lock.locked() or _has_running_statement(raw)):
        return False
    connection.close()
    return True


def _has_running_statement(raw: psycopg.Connection[Any]) -> bool:
    pgconn = raw.pgconn
    return pgconn.transaction_status == TransactionStatus.ACTIVE and not pgconn.pipeline_status


def _cancel_statement(raw: psycopg.Connection[Any]) -> None:
    pgconn = raw.pgconn
    if _has_running_statement(raw):
        limit_s = deadlines.run_cleanup(partial(deadlines.cap_ms, STATEMENT_MS)) / 1000
        until = clock.monotonic() + limit_s
        try:
            raw.cancel_safe(timeout=max(limit_s, 0.001))  # 0 would mean no timeout
            wait_until(raw, until, fetch_many(pgconn))
        except psycopg.Error:
            pgconn.finish()


def lift_deadline(using: str) -> None:
    """Remove the innermost query deadline from the database `using`, before its block ends.

    `atomic_with_deadline` calls this right after the commit, so that the deadline does not limit
    the project's `on_commit` callbacks.
    """
    connection = connections[using]
    if (limit := _innermost_limit(connection)) is not None:
        _apply(connection, limit.outer)


def _wait(
    connection: BaseDatabaseWrapper,
    raw: psycopg.Connection[Any],
    generator: Generator[Wait, Any, Any],
    *args: Any,
    **kwargs: Any,
) -> Any:
    """Run psycopg's I/O generator as `Connection.wait` does, within the connection's limit."""
    state = patches.state_of(connection)
    limit = state.limit
    if limit is None or patches.session_of(connection) is not raw:  # it has gone back to its pool
        return psycopg_patches.original_wait(raw, generator, *args, **kwargs)
    try:
        if deadlines.is_over():
            raw.pgconn.finish()  # which rolls back an open transaction
            raise StatementTimeout(NO_TIME_LEFT)
        while_busy = state.block_limit.while_busy if state.block_limit else None
        if while_busy is not None:
            while_busy(limit.next_deadline())
        if limit.custom_s is None:
            return wait_until(raw, limit.next_deadline(), generator)
        # A cancelled COMMIT would report success without waiting for the synchronous standby.
        until = limit.until if connection.in_atomic_block else math.inf
        try:
            limited = _with_limit(raw, generator, limit, until, while_busy)
            return psycopg_patches.original_wait(raw, limited, *args, **kwargs)
        except BaseException:
            _cancel_statement(raw)  # or Django could not roll the transaction back
            raise
    except StatementTimeout:
        limit.timed_out = True
        raise
    except BaseException as error:
        # After a signal handler's exception, Django would go on using the closed session.
        if raw.closed and not (isinstance(error, psycopg.Error) or connection.in_atomic_block):
            connection.close()
        raise


def _with_limit(
    raw: psycopg.Connection[Any],
    generator: Generator[Wait, Ready | int, Any],
    limit: LimitLayer,
    until: float,
    while_busy: Callable[[float], None] | None,
) -> Generator[Wait, Ready | int, Any]:
    """Wrap psycopg's I/O generator to enforce the limit and call `on_slow` during a long wait.

    psycopg resumes the generator every 0.1 s, even if the socket is not ready.
    """
    started, deadline, slow_after_s = clock.monotonic(), limit.next_deadline(), SLOW_AFTER_S
    try:
        awaited = next(generator)
        while True:
            ready = yield awaited
            if while_busy is not None:
                while_busy(deadline)
            if not ready:
                now = clock.monotonic()
                if now >= deadline:
                    ready = ready_by(raw, awaited, deadline)
                elif now >= max(until, started + CANCEL_S):
                    until, deadline = math.inf, min(deadline, now + 2 * CANCEL_S)
                    with suppress(psycopg.Error):
                        raw.cancel_safe(timeout=CANCEL_S)
                elif limit.on_slow is not None and now - started >= slow_after_s:
                    limit.on_slow()
                    slow_after_s += min(slow_after_s, SLOW_EVERY_S)
            awaited = generator.send(ready)
    except StopIteration as stop:
        return stop.value
