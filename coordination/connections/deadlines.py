"""A deadline for what Django itself sends to PostgreSQL.

psycopg waits for ever for a server that is stopped (SIGSTOP, a frozen disk), and with it the ORM
and the COMMIT of `atomic()`. Here the wait of Django's connection is replaced for the length of a
block.
SQLite has no server; a file that stays locked is given up after its own `timeout`.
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

from coordination import clock
from coordination.connections.database import in_transaction, translate
from coordination.exceptions import OutcomeUnknown, StoreUnavailable

STATEMENT_MS = 10_000
"""How long one statement may take, waiting for other writers of the row included."""
LOOK_AFTER_S = 0.5
"""Rather late: mostly one waits for others, and a look takes a connection."""


class NoAnswer(psycopg.OperationalError):
    """The server did not answer in time; the connection was given up."""


@contextmanager
def answering(using: str) -> Iterator[None]:
    """Give up on a server that does not answer a statement of this block within `STATEMENT_MS`.

    Raises OutcomeUnknown; StoreUnavailable (not applied) inside a transaction, which is lost with
    its connection. Connecting takes as long as `connect_timeout` in the alias's OPTIONS allows.
    """
    surrounded = in_transaction(using)
    try:
        with bounded(using):
            yield
    except OperationalError as error:
        if not isinstance(error.__cause__, NoAnswer):
            raise
        refused = StoreUnavailable if surrounded else OutcomeUnknown
        raise refused(
            f"database {using!r} did not answer: {error}", store=using, reason=str(error)
        ) from error


@contextmanager
def reaching(using: str) -> Iterator[None]:
    """As `answering`, for who knows nothing of Django: a lost connection is its error, too."""
    surrounded = in_transaction(using)
    try:
        with answering(using):
            yield
    except (OperationalError, InterfaceError) as error:
        refused = StoreUnavailable if surrounded else OutcomeUnknown
        raise refused(
            f"database {using!r} failed: {error}", store=using, reason=str(error)
        ) from error
    except InternalError as error:
        told = translate(error, connection=connections[using])
        if isinstance(told, StoreUnavailable):  # a standby, which takes no writes
            raise told from error
        raise


@contextmanager
def writing(using: str) -> Iterator[None]:
    """`atomic()` and `answering` in one, for what takes several statements."""
    surrounded = in_transaction(using)
    with answering(using), transaction.atomic(using=using):
        if not surrounded:
            transaction.on_commit(partial(unbounded, using), using=using)
        yield


@contextmanager
def bounded_atomic(using: str) -> Iterator[None]:
    """`atomic()` that begins and ends `bounded`; what the block itself sends is not."""
    block = transaction.atomic(using=using)
    with bounded(using):
        block.__enter__()
    try:
        yield
    except BaseException as error:
        with bounded(using):
            block.__exit__(type(error), error, error.__traceback__)
        raise
    with bounded(using):
        block.__exit__(None, None, None)


def bounded(using: str) -> AbstractContextManager[None]:
    """Let Django's statements on the alias fail as with a lost connection (NoAnswer) when late."""
    return _waiting(connections[using], _wait)


def limited(
    connection: BaseDatabaseWrapper, limit_s: float, look: Callable[[], object] | None = None
) -> AbstractContextManager[None]:
    """As `bounded`, for whoever has a limit of his own for each statement.

    The thread that waits for one calls `look` after `LOOK_AFTER_S`, and again each time that it has
    taken twice as long.
    """
    return _waiting(connection, partial(_wait_looking, limit_s=limit_s, look=look))


@contextmanager
def _waiting(connection: BaseDatabaseWrapper, wait: Callable[..., Any]) -> Iterator[None]:
    if connection.vendor != "postgresql":
        yield
        return
    if not connection.in_atomic_block:  # there it is open, or lost for good
        connection.ensure_connection()
    raw: psycopg.Connection[Any] | None = connection.connection
    if raw is None or "wait" in raw.__dict__:  # or within another such block
        yield
        return
    raw.wait = partial(wait, raw)  # type: ignore[method-assign]
    try:
        yield
    except OperationalError as error:
        if isinstance(error.__cause__, NoAnswer) and connection.connection is raw:
            connection.close()
        raise
    finally:
        raw.__dict__.pop("wait", None)


def recall(connection: BaseDatabaseWrapper) -> None:
    """Cancel the statement from which its sender was called away, as by Celery's soft time limit.

    psycopg does it for SystemExit and KeyboardInterrupt alone. The connection could not be used,
    and once that is closed the server would go on with the statement, and keep its locks.
    """
    if connection.vendor == "postgresql" and connection.connection is not None:
        _recall(connection.connection)


def abandoned(connection: BaseDatabaseWrapper) -> bool:
    """Close it if a `copy()` or `stream()` of psycopg was begun and never ended; whether one was.

    Whatever is sent next, a rollback included, would wait for its end, and no deadline ends that.
    """
    raw: psycopg.Connection[Any] | None = connection.connection
    if connection.vendor != "postgresql" or raw is None or not raw.lock.locked():
        return False
    connection.close()
    return True


def _recall(raw: psycopg.Connection[Any]) -> None:
    pgconn = raw.pgconn
    if pgconn.transaction_status == TransactionStatus.ACTIVE and not pgconn.pipeline_status:
        with suppress(psycopg.Error):
            raw.cancel_safe(timeout=STATEMENT_MS / 1000)
            _wait(raw, fetch_many(pgconn))


def unbounded(using: str) -> None:
    """Let the rest of a `bounded` block take its time: what it runs is no longer ours."""
    connection = connections[using]
    if connection.vendor == "postgresql" and connection.connection is not None:
        connection.connection.__dict__.pop("wait", None)


def _wait(
    raw: psycopg.Connection[Any], generator: Generator[Wait, Ready, Any], *_: Any, **__: Any
) -> Any:
    """As psycopg's `Connection.wait`, until the deadline."""
    return wait_until(raw, clock.monotonic() + STATEMENT_MS / 1000, generator)


def wait_until(
    raw: psycopg.Connection[Any],
    due: float,
    generator: Generator[Wait, Ready, Any],
    *_: Any,
    **__: Any,
) -> Any:
    """As psycopg's `Connection.wait`, until `due` in monotonic seconds. Raises NoAnswer."""
    poll = select.poll()
    try:
        wanted = next(generator)
        while True:
            poll.register(raw.pgconn.socket, _events(wanted))
            wanted = generator.send(_ready(raw, poll, due))
    except StopIteration as ended:
        return ended.value


def _wait_looking(
    raw: psycopg.Connection[Any],
    generator: Generator[Wait, Ready | int, Any],
    *args: Any,
    limit_s: float,
    look: Callable[[], object] | None,
    **kwargs: Any,
) -> Any:
    """Psycopg's own wait with the limit and the looks; who is called away cancels the statement."""
    try:
        return type(raw).wait(raw, _looking(raw, generator, limit_s, look), *args, **kwargs)
    except BaseException:
        _recall(raw)  # before Django ends the transaction, which it could not do
        raise


def _looking(
    raw: psycopg.Connection[Any],
    generator: Generator[Wait, Ready | int, Any],
    limit_s: float,
    look: Callable[[], object] | None,
) -> Generator[Wait, Ready | int, Any]:
    """The same generator: psycopg goes on with it every 0.1 s."""
    since, look_after_s = clock.monotonic(), LOOK_AFTER_S
    try:
        wanted = next(generator)
        while True:
            ready = yield wanted
            if not ready:
                passed_s = clock.monotonic() - since
                if passed_s >= limit_s:
                    raise _given_up(raw)
                if look is not None and passed_s >= look_after_s:
                    look()
                    look_after_s *= 2
            wanted = generator.send(ready)
    except StopIteration as ended:
        return ended.value


def _ready(raw: psycopg.Connection[Any], poll: "select.poll", due: float) -> Ready:
    try:
        found = poll.poll(max(0.0, due - clock.monotonic()) * 1000)
    except BaseException:
        # Interrupted: the answer is still to come, and would be taken for that to the next one.
        raw.pgconn.finish()
        raise
    if not found:
        raise _given_up(raw)
    ((_, events),) = found
    readable = events & ~select.POLLOUT
    if readable and events & select.POLLOUT:
        return Ready.RW
    return Ready.R if readable else Ready.W


def _given_up(raw: psycopg.Connection[Any]) -> NoAnswer:
    raw.pgconn.finish()
    return NoAnswer("no answer within the deadline")


def _events(wanted: Wait) -> int:
    return (select.POLLIN if wanted & Wait.R else 0) | (select.POLLOUT if wanted & Wait.W else 0)
