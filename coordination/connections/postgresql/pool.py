"""A small pool of Concord's own PostgreSQL connections, separate from Django's."""

import math
import os
import weakref
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from django.db import connections
from django.db.backends.base.base import NO_DB_ALIAS
from django.db.backends.signals import connection_created

from coordination import runtime
from coordination.connections.django_db.connecting import Host
from coordination.connections.django_db.errors import READ_ONLY, StatementError
from coordination.connections.django_db.polling import NO_TIME_LEFT
from coordination.connections.idle_pool import IdlePool
from coordination.connections.postgresql.connection import (
    PostgreSQLConnection,
    PostgreSQLConnectionLost,
    Row,
)
from coordination.connections.postgresql.session import DEADLINE_MS
from coordination.exceptions import InvalidArgument, OutcomeUnknown, StoreUnavailable
from coordination.runtime import clock, deadlines
from coordination.runtime.finalizers import quiet_at_exit
from coordination.runtime.semaphore import SignalSafeSemaphore

OPEN_MAX = 16
"""The most connections that one pool uses for calls. Further callers wait for a free one."""
IDLE_S = 60.0
"""How long an unused connection stays open."""
SHARED_IDLE_S = 20.0
"""The same during `sharing_idle_connections`, whose loops all start at the same moment."""
CONNECT_MS = 5_000
TRIES = 3
LOCK_TIMEOUT = "55P03"
RETRYABLE = ("40001", "40P01")
"""The SQLSTATEs of a serialization failure and a deadlock.

After either, the statement was not applied, and a retry is likely to succeed.
"""

Value = str | int | None
__all__ = [
    "CONNECT_MS",
    "DEADLINE_MS",
    "PendingStatement",
    "PostgreSQLPool",
    "Row",
    "Value",
    "drop_all",
    "sharing_idle_connections",
]


class PostgreSQLPool(IdlePool[PostgreSQLConnection, "PendingStatement"]):
    """This process's connections to one database alias."""

    abandoned_max = 4

    def __init__(
        self, alias: str, *, store: str, connect_ms: int = CONNECT_MS, rarely_blocks: bool = False
    ) -> None:
        """Create an empty pool. `store` is the store's alias, for error messages.

        A deadline above `DEADLINE_MS` costs a further statement, which raises the session's
        `lock_timeout`. With `rarely_blocks`, only the retry after a lock timeout sends it.
        """
        if alias not in connections.settings:
            raise InvalidArgument(
                f"DATABASES has no alias {alias!r}. Add it, or correct the setting or argument "
                "that names this database.",
                store=store,
            )
        self._alias = alias
        self._store = store
        self._first_lock_wait_ms = DEADLINE_MS if rarely_blocks else math.inf
        self._connect_s = connect_ms / 1000
        self._hosts: tuple[Host, ...] = ()
        self._target: tuple[Any, ...] = ()
        self._slots = SignalSafeSemaphore(OPEN_MAX)
        super().__init__()
        _pools.add(self)

    def run(self, sql: str, params: Sequence[Value], *, deadline_ms: int) -> list[Row]:
        """Run one statement in autocommit mode on a pooled connection, and return its rows as text.

        Raises:
            StoreUnavailable: the statement was not applied.
            OutcomeUnknown: it was sent, but no reply arrived in time.
            StatementError: one of Concord's SQL functions raised its own error (SQLSTATE CL...).
        """
        until = deadlines.cap(clock.monotonic() + deadline_ms / 1000)
        query, values = sql.encode(), [_encode(value) for value in params]
        lock_wait_ms = self._first_lock_wait_ms
        for _ in range(TRIES):
            try:
                return self._run(query, values, until, lock_wait_ms)
            except StatementError as rejection:
                if rejection.sqlstate.startswith("CL"):
                    raise
                error = rejection
                if rejection.sqlstate == LOCK_TIMEOUT and lock_wait_ms < deadline_ms:
                    lock_wait_ms = math.inf
                elif rejection.sqlstate not in (READ_ONLY, *RETRYABLE):
                    break
        raise self._rejected(error) from error

    def begin(self, sql: str, params: Sequence[Value]) -> "PendingStatement | None":
        """Send one statement without waiting for its rows, and return a `PendingStatement`.

        Return None, and send nothing, if sending would block. That is the case unless the pool has
        an idle connection on which the statement can run without being prepared first.
        """
        runtime.check_fork()
        if self._abandoned:
            self._collect_abandoned()
        slots = self._slots
        if not deadlines.cap_ms(1) or not slots.acquire():
            return None
        connection = None
        try:
            connection = self.take_idle()
            if connection is not None and connection.begin(
                sql.encode(), [_encode(each) for each in params]
            ):
                return PendingStatement(connection, self, slots)
        except PostgreSQLConnectionLost:
            # The connection was already dead, so the statement cannot have been sent in full.
            connection = None
        except BaseException:
            if connection is not None:
                connection.close()
            slots.release()
            raise
        if connection is not None:
            self._release(connection)
        slots.release()
        return None

    def _run(
        self, query: bytes, values: Sequence[bytes | None], until: float, lock_wait_ms: float
    ) -> list[Row]:
        runtime.check_fork()
        if not deadlines.cap_ms(1):
            raise self._not_sent(NO_TIME_LEFT)
        slots = self._slots
        if not slots.acquire(timeout=max(0.0, until - clock.monotonic())):
            raise self._not_sent(f"all {OPEN_MAX} connections are in use")
        try:
            connection = self._acquire(until)
            sent_at = clock.monotonic()
            try:
                rows = connection.run(query, values, until, lock_wait_ms)
            except StatementError as rejection:
                if rejection.sqlstate == READ_ONLY:
                    self._drop_standby(connection)
                else:
                    self._release(connection)
                raise
            except PostgreSQLConnectionLost:
                connection.close()
                self.drop_if_silent(since=sent_at)
                raise
            except BaseException:
                # The next caller must not read this statement's reply.
                connection.close()
                raise
            self._release(connection)
        except PostgreSQLConnectionLost as lost:
            raise self._outcome_unknown(lost) from lost
        finally:
            slots.release()
        return rows

    def open(self, until: float) -> PostgreSQLConnection:
        """Open a connection outside the pool's size limit. The caller must close it.

        Raises PostgreSQLConnectionLost.
        """
        self._follow_settings()
        until = min(until, clock.monotonic() + self._connect_s)
        connection = PostgreSQLConnection(self._alias, until, preferred=self._hosts)
        self._hosts = connection.hosts  # after a failover, try the new primary first
        return connection

    def _drop_standby(self, connection: PostgreSQLConnection) -> None:
        """Close a connection that reached a read-only standby, and the pool's idle connections.

        The next connection tries the next server in HOST first. After a failover, that server or
        the same address may lead to the primary.
        """
        connection.close()
        self.drop()
        self._hosts = (*connection.hosts[1:], *connection.hosts[:1])

    def _acquire(self, until: float) -> PostgreSQLConnection:
        if (connection := self.take_idle()) is not None:
            return connection
        try:
            return self.open(until)
        except PostgreSQLConnectionLost as lost:
            raise self._not_sent(str(lost)) from lost

    def take_idle(self) -> PostgreSQLConnection | None:
        """Return a usable idle connection to the currently configured database, or None."""
        self._follow_settings()
        connection = super().take_idle()
        if connection is None and (shared := _shared.get(self._alias, self)) is not self:
            return shared.take_idle()
        return connection

    def drop(self) -> None:
        """Close the idle connections, also the shared ones, and those of abandoned calls."""
        super().drop()
        if (shared := _shared.get(self._alias, self)) is not self:
            shared.drop()

    def _release(self, connection: PostgreSQLConnection) -> None:
        if (shared := _shared.get(self._alias, self)) is not self:
            shared._release(connection)
            return
        now = connection.used_at = clock.monotonic()
        self._idle.append(connection)
        # Checked after the append, so that either this thread or `drop_all` closes the connection.
        if _no_db_connection is not None and _no_db_connection.connection is not None:
            self.drop()
        while self._idle and self._idle[0].used_at < now - (SHARED_IDLE_S if _shared else IDLE_S):
            try:
                self._idle.popleft().close()
            except IndexError:
                break

    def reset_after_fork(self) -> None:
        """Drop the parent's connections in a forked child, without telling the server."""
        for connection in (*self._idle, *(call.connection for call in self._abandoned)):
            connection.abandon()
        self._idle.clear()
        self._abandoned.clear()
        self._slots = SignalSafeSemaphore(OPEN_MAX)

    def _follow_settings(self) -> None:
        """Close the idle connections if the pool's DATABASES entry now names another database."""
        settings = connections.settings[self._alias]
        target = tuple(settings[key] for key in ("NAME", "HOST", "PORT", "USER"))
        target += (settings["OPTIONS"].get("prepare_threshold"),)
        if target != self._target:
            super().drop()
            self._target, self._hosts = target, ()

    def _where(self) -> str:
        return f"Store {self._store!r} in database {self._alias!r}"

    def _not_sent(self, reason: str) -> StoreUnavailable:
        return StoreUnavailable(
            f"{self._where()}: nothing was sent: {reason}.", store=self._store, reason=reason
        )

    def _outcome_unknown(self, lost: PostgreSQLConnectionLost) -> OutcomeUnknown:
        return OutcomeUnknown(
            f"{self._where()}: the outcome is unknown: {lost}.", store=self._store, reason=str(lost)
        )

    def _rejected(self, error: StatementError) -> StoreUnavailable:
        hint = ""
        if error.sqlstate in ("42883", "42P01"):
            hint = f" Run manage.py migrate --database={self._alias}."
        return StoreUnavailable(
            f"{self._where()} rejected the statement: {error}.{hint}",
            store=self._store,
            reason=str(error),
        )


class PendingStatement:
    """A statement that was sent and whose rows are still to be read. Not thread-safe."""

    def __init__(
        self, connection: PostgreSQLConnection, pool: PostgreSQLPool, slots: SignalSafeSemaphore
    ) -> None:
        self.at = clock.monotonic()
        self._pid = os.getpid()
        self.connection = connection
        self._pool = pool
        self._slots = slots
        self._rows: list[Row] | None = None
        self._error: StatementError | PostgreSQLConnectionLost | None = None
        self._is_done = False

    @property
    def is_unsent(self) -> bool:
        """Whether part of the statement is still waiting to be written."""
        return self.connection.is_unsent

    def fileno(self) -> int:
        """Return the socket's file descriptor."""
        return self.connection.fileno()

    def advance(self) -> bool:
        """Read what has arrived, without blocking. Return True once the statement is done."""
        if self._is_done:
            return True
        try:
            self._rows = self.connection.advance()
        except PostgreSQLConnectionLost as lost:
            self._error = lost
            self.drop()
            return True
        except StatementError as rejection:
            self._error = rejection
        if self._rows is None and self._error is None:
            return False
        self._is_done = True
        self._pool._release(self.connection)
        self._slots.release()
        return True

    def rows(self) -> list[Row] | None:
        """Return the rows, or None if the server rejected the statement, which then had no effect.

        To get the server's error, repeat the statement with `PostgreSQLPool.run`. Raises
        OutcomeUnknown if the connection was lost.
        """
        if isinstance(self._error, PostgreSQLConnectionLost):
            raise self._pool._outcome_unknown(self._error) from self._error
        return self._rows

    def abandon(self) -> None:
        """Stop waiting. The connection returns to the pool once the reply has arrived."""
        if not self._is_done:
            self._pool.keep_until_done(self)

    def drop(self) -> None:
        """Close the connection."""
        self._is_done = True
        self.connection.close()
        self._slots.release()

    @quiet_at_exit
    def __del__(self) -> None:
        """Free the connection's slot in the pool if an interrupted caller never read the rows."""
        if not self._is_done and self._pid == os.getpid():
            self.drop()


def _encode(value: Value) -> bytes | None:
    if value is None:
        return None
    # PostgreSQL rejects NUL characters and lone surrogates in text.
    return str(value).replace("\x00", "\N{REPLACEMENT CHARACTER}").encode(errors="replace")


_pools: "weakref.WeakSet[PostgreSQLPool]" = weakref.WeakSet()
_shared: dict[str, PostgreSQLPool] = {}
"""During `sharing_idle_connections`: the pool that holds the idle connections of each alias."""


@contextmanager
def sharing_idle_connections() -> Iterator[None]:
    """Let all pools of a database reuse each other's idle connections, during the block.

    A background process uses many pools now and then, and each would keep a connection open. Each
    pool keeps its own limit, so none can starve another.
    """
    _shared.update({alias: PostgreSQLPool(alias, store=alias) for alias in connections})
    try:
        yield
    finally:
        while _shared:
            _shared.popitem()[1].drop()


_no_db_connection: Any = None
"""Django's latest connection for creating or dropping a test database.

While it is open, pools keep no idle connections. A background thread may finish a call after
`drop_all`, and its connection would make DROP DATABASE fail.
"""


def drop_all(**_: Any) -> None:
    """Close the idle connections of all pools in this process."""
    for pool in list(_pools):
        pool.drop()


def _close_before_test_database_is_dropped(*, connection: Any, **_: Any) -> None:
    # Django makes this connection to create or drop a test database, which must then be unused.
    global _no_db_connection  # noqa: PLW0603
    if connection.alias == NO_DB_ALIAS:
        _no_db_connection = connection
        drop_all()


connection_created.connect(
    _close_before_test_database_is_dropped, dispatch_uid="coordination.connections.postgresql.pool"
)
