"""Deadlines for the queries that Django itself sends to PostgreSQL.

psycopg waits forever for a stopped server (SIGSTOP, a frozen disk), and so do the ORM and the
COMMIT of `atomic()`. The context managers here replace psycopg's `Connection.wait` for the length
of a block. SQLite needs none of this: it gives up on a locked file after its own `timeout`.
"""

import select
from collections.abc import Callable, Generator, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import partial
from typing import Any

import psycopg
from django.db import InterfaceError, InternalError, OperationalError, connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper
from psycopg.generators import fetch_many
from psycopg.pq import TransactionStatus
from psycopg.waiting import Ready, Wait

from coordination.connections.django_db.database import in_transaction, translate_error
from coordination.exceptions import OutcomeUnknown, StoreUnavailable
from coordination.runtime import clock

STATEMENT_MS = 10_000
"""How long one statement may take, including any wait for other writers of the row."""
SLOW_AFTER_S = 0.5
"""Seconds a query waits before `custom_deadline` first calls its `on_slow` callback. Most waits are
harmless, and the callback's check needs an extra connection.
"""


class StatementTimeout(psycopg.OperationalError):
    """The server did not respond in time, and the connection was closed."""


@contextmanager
def translate_timeouts(using: str) -> Iterator[None]:
    """Limit each query in the block to `STATEMENT_MS`, and raise a Concord error on a timeout.

    A timeout closes the connection and raises OutcomeUnknown, because the query may have committed.
    Inside a transaction it raises StoreUnavailable instead, because closing the connection rolls
    the transaction back. The time to connect is limited by `connect_timeout` in the alias's
    OPTIONS.
    """
    in_outer_transaction = in_transaction(using)
    try:
        with statement_deadline(using):
            yield
    except OperationalError as error:
        if not isinstance(error.__cause__, StatementTimeout):
            raise
        error_class = StoreUnavailable if in_outer_transaction else OutcomeUnknown
        raise error_class(
            f"database {using!r} did not answer: {error}", store=using, reason=str(error)
        ) from error


@contextmanager
def translate_connection_errors(using: str) -> Iterator[None]:
    """Translate timeouts, lost connections and read-only server errors into Concord's errors.

    A timeout or lost connection raises OutcomeUnknown, or StoreUnavailable inside a transaction. A
    write to a read-only standby raises StoreUnavailable. Each query is limited to `STATEMENT_MS`.
    """
    in_outer_transaction = in_transaction(using)
    try:
        with translate_timeouts(using):
            yield
    except (OperationalError, InterfaceError) as error:
        error_class = StoreUnavailable if in_outer_transaction else OutcomeUnknown
        raise error_class(
            f"database {using!r} failed: {error}", store=using, reason=str(error)
        ) from error
    except InternalError as error:
        translated = translate_error(error, connection=connections[using])
        if isinstance(translated, StoreUnavailable):  # the server is a read-only standby
            raise translated from error
        raise


@contextmanager
def atomic_with_deadline(using: str) -> Iterator[None]:
    """Like `atomic()`, but limit each query to `STATEMENT_MS` and raise a Concord error on timeout.

    Use it for a write that takes several statements. `translate_timeouts` lists the errors.
    """
    in_outer_transaction = in_transaction(using)
    with translate_timeouts(using), transaction.atomic(using=using):
        if not in_outer_transaction:
            transaction.on_commit(partial(lift_deadline, using), using=using)
        yield


@contextmanager
def atomic_with_commit_deadline(using: str) -> Iterator[None]:
    """Like `atomic()`, with a deadline for BEGIN and COMMIT but not for the block's queries."""
    block = transaction.atomic(using=using)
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
    """Limit each query on the database `using` to `STATEMENT_MS` during the block.

    A query that takes longer raises Django's OperationalError, as a lost connection does. The
    error's cause is StatementTimeout.
    """
    return _replace_wait(connections[using], _wait)


def custom_deadline(
    connection: BaseDatabaseWrapper, limit_s: float, on_slow: Callable[[], object] | None = None
) -> AbstractContextManager[None]:
    """Like `statement_deadline`, with a limit of `limit_s` seconds for each query.

    While a query is pending, the waiting thread calls `on_slow` after `SLOW_AFTER_S` seconds, and
    again each time the total wait has doubled.
    """
    return _replace_wait(connection, partial(_wait_with_limit, limit_s=limit_s, on_slow=on_slow))


@contextmanager
def _replace_wait(connection: BaseDatabaseWrapper, wait: Callable[..., Any]) -> Iterator[None]:
    if connection.vendor != "postgresql":
        yield
        return
    if not connection.in_atomic_block:  # inside atomic(), a lost connection cannot be reopened
        connection.ensure_connection()
    raw: psycopg.Connection[Any] | None = connection.connection
    if raw is None or "wait" in raw.__dict__:  # an outer block has already set a deadline
        yield
        return
    raw.wait = partial(wait, raw)  # type: ignore[method-assign]
    try:
        yield
    except OperationalError as error:
        if isinstance(error.__cause__, StatementTimeout) and connection.connection is raw:
            connection.close()
        raise
    finally:
        raw.__dict__.pop("wait", None)


def cancel_running_statement(connection: BaseDatabaseWrapper) -> None:
    """Cancel a statement whose caller was interrupted, for example by Celery's soft time limit.

    psycopg itself cancels only on SystemExit and KeyboardInterrupt. A statement that is not
    cancelled leaves the connection unusable. It also keeps running on the server and holds its
    locks, even after the connection is closed.
    """
    if connection.vendor == "postgresql" and connection.connection is not None:
        _cancel_statement(connection.connection)


def close_if_streaming(connection: BaseDatabaseWrapper) -> bool:
    """Close the connection if a psycopg `copy()` or `stream()` is unfinished.

    Return whether the connection was closed. If it stayed open, the next statement, even a
    rollback, would wait for the unfinished operation without any timeout.
    """
    raw: psycopg.Connection[Any] | None = connection.connection
    if connection.vendor != "postgresql" or raw is None or not raw.lock.locked():
        return False
    connection.close()
    return True


def _cancel_statement(raw: psycopg.Connection[Any]) -> None:
    pgconn = raw.pgconn
    if pgconn.transaction_status == TransactionStatus.ACTIVE and not pgconn.pipeline_status:
        with suppress(psycopg.Error):
            raw.cancel_safe(timeout=STATEMENT_MS / 1000)
            _wait(raw, fetch_many(pgconn))


def lift_deadline(using: str) -> None:
    """Remove the query deadline from the database `using`, before the block that set it ends.

    `atomic_with_deadline` calls this right after the commit, so that the deadline does not limit
    the project's `on_commit` callbacks.
    """
    connection = connections[using]
    if connection.vendor == "postgresql" and connection.connection is not None:
        connection.connection.__dict__.pop("wait", None)


def _wait(
    raw: psycopg.Connection[Any], generator: Generator[Wait, Ready, Any], *_: Any, **__: Any
) -> Any:
    """Run psycopg's I/O generator as `Connection.wait` does, with a timeout of `STATEMENT_MS`."""
    return wait_until(raw, clock.monotonic() + STATEMENT_MS / 1000, generator)


def wait_until(
    raw: psycopg.Connection[Any],
    deadline: float,
    generator: Generator[Wait, Ready, Any],
    *_: Any,
    **__: Any,
) -> Any:
    """Run psycopg's I/O generator as `Connection.wait` does, but only until `deadline`.

    `deadline` is in monotonic seconds. When it passes, close the connection and raise
    StatementTimeout.
    """
    poll = select.poll()
    try:
        awaited = next(generator)
        while True:
            poll.register(raw.pgconn.socket, _events(awaited))
            awaited = generator.send(_poll_until(raw, poll, deadline))
    except StopIteration as stop:
        return stop.value


def _wait_with_limit(
    raw: psycopg.Connection[Any],
    generator: Generator[Wait, Ready | int, Any],
    *args: Any,
    limit_s: float,
    on_slow: Callable[[], object] | None,
    **kwargs: Any,
) -> Any:
    """Call psycopg's own `wait` with a time limit, and cancel the statement on an interruption."""
    try:
        return type(raw).wait(raw, _with_limit(raw, generator, limit_s, on_slow), *args, **kwargs)
    except BaseException:
        _cancel_statement(raw)  # or Django could not roll the transaction back
        raise


def _with_limit(
    raw: psycopg.Connection[Any],
    generator: Generator[Wait, Ready | int, Any],
    limit_s: float,
    on_slow: Callable[[], object] | None,
) -> Generator[Wait, Ready | int, Any]:
    """Wrap psycopg's I/O generator to enforce `limit_s` and call `on_slow` during a long wait.

    psycopg resumes the generator every 0.1 s, even if the socket is not ready.
    """
    started, slow_after_s = clock.monotonic(), SLOW_AFTER_S
    try:
        awaited = next(generator)
        while True:
            ready = yield awaited
            if not ready:
                elapsed_s = clock.monotonic() - started
                if elapsed_s >= limit_s:
                    raise _close_on_timeout(raw)
                if on_slow is not None and elapsed_s >= slow_after_s:
                    on_slow()
                    slow_after_s *= 2
            awaited = generator.send(ready)
    except StopIteration as stop:
        return stop.value


def _poll_until(raw: psycopg.Connection[Any], poll: "select.poll", deadline: float) -> Ready:
    try:
        polled = poll.poll(max(0.0, deadline - clock.monotonic()) * 1000)
    except BaseException:
        # The reply is still to come, and would be mistaken for that of the next statement.
        raw.pgconn.finish()
        raise
    if not polled:
        raise _close_on_timeout(raw)
    ((_, events),) = polled
    readable = events & ~select.POLLOUT
    if readable and events & select.POLLOUT:
        return Ready.RW
    return Ready.R if readable else Ready.W


def _close_on_timeout(raw: psycopg.Connection[Any]) -> StatementTimeout:
    raw.pgconn.finish()
    return StatementTimeout("the database sent no answer within the deadline")


def _events(awaited: Wait) -> int:
    return (select.POLLIN if awaited & Wait.R else 0) | (select.POLLOUT if awaited & Wait.W else 0)
