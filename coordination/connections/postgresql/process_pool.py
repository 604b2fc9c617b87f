"""This process's one pool of Concord's own connections to each PostgreSQL database."""

import select
import weakref
from collections import deque
from contextlib import suppress
from functools import partial
from typing import Any, Protocol

from django.db import connections
from django.db.backends.base.base import NO_DB_ALIAS
from django.db.backends.signals import connection_created

from coordination import runtime
from coordination.connections import visits
from coordination.connections.bounded_pool import BoundedPool, Loan, PoolExhausted
from coordination.connections.django_db.connecting import Host
from coordination.connections.django_db.errors import StatementError
from coordination.connections.django_db.polling import poll_until
from coordination.connections.idle_pool import AbandonedCall, collect_abandoned, drop_abandoned
from coordination.connections.postgresql.connection import (
    PostgreSQLConnection,
    PostgreSQLConnectionLost,
)
from coordination.connections.postgresql.connection_limits import HAS_SPARE
from coordination.connections.postgresql.kept_session import KeptSession
from coordination.connections.postgresql.session import DEADLINE_MS
from coordination.runtime import clock

OPEN_MAX = 16
"""The most connections that a process opens to one database for calls."""
IDLE_S = 50.0
"""With the period of the pool's timer, the last connection closes within a minute without use."""
ABANDONED_MAX = 4
NEARLY_FULL_S = 10.0
"""How long the pool remembers that the server is nearly full."""


class AbandonedStatement(AbandonedCall, Protocol):
    """The part of `PendingStatement` that the pool uses."""

    def fileno(self) -> int: ...

    def abandon(self) -> None: ...


class ProcessPool(BoundedPool[PostgreSQLConnection]):
    """The connections to one database alias."""

    def __init__(self, alias: str) -> None:
        super().__init__(size_max=OPEN_MAX, idle_s=IDLE_S, has_spare=self.has_spare)
        self._alias = alias
        self._hosts: tuple[Host, ...] = ()
        self._settings: dict[str, Any] = {}
        self.abandoned: deque[AbandonedStatement] = deque()
        """The statements whose callers have stopped waiting. Each still has its connection."""
        self._kept: weakref.ref[KeptSession] | None = None

    @property
    def kept(self) -> KeptSession | None:
        """The session that stays open, while something refers to it."""
        return None if self._kept is None else self._kept()

    def keep(self, connection: PostgreSQLConnection) -> KeptSession:
        """Keep the session of a lent connection open, for as long as the result is referenced."""
        with self._mutex:
            kept = self.kept or KeptSession()
            self._kept = weakref.ref(kept)
            kept.keep(connection)
        return kept

    def connect(self, until: float, *, prepares: bool) -> PostgreSQLConnection:
        """Open a connection. Raises PostgreSQLConnectionLost."""
        connection = PostgreSQLConnection(
            self._alias, until, preferred=self._hosts, prepares=prepares
        )
        self._hosts = connection.hosts  # after a failover, try the new primary first
        return connection

    def has_spare(self) -> bool:
        """Ask the server whether it has connections to spare. Return False if that fails."""
        until = clock.monotonic() + DEADLINE_MS / 1000
        loan: Loan[PostgreSQLConnection] = Loan(is_urgent=True, ends_at=until)
        has_spare = None
        with suppress(PoolExhausted, PostgreSQLConnectionLost, StatementError):
            connection = self.acquire(loan, partial(self.connect, until, prepares=True), until)
            has_spare = self.read_headroom(connection, until)
        self.release(loan, reuse=has_spare is not None)
        return bool(has_spare)

    def read_headroom(self, connection: PostgreSQLConnection, until: float) -> bool:
        """Return whether the server has connections to spare. If not, it counts as nearly full."""
        ((has_spare,),) = connection.run(HAS_SPARE.encode(), (), until)
        self._nearly_full_until = clock.monotonic() + (0 if has_spare else NEARLY_FULL_S)
        return bool(has_spare)

    def release(self, loan: Loan[PostgreSQLConnection], *, reuse: bool) -> None:
        """End a loan. Keep no connection to a visited database, or while Django drops one."""
        super().release(loan, reuse=reuse and self._alias not in visits.current().servers)
        # Checked afterwards, so that either this thread or `drop_all` closes the connection.
        if _no_db_connection is not None and _no_db_connection.connection is not None:
            self.close()

    def close(self) -> None:
        """Like `drop`, and also end the kept session."""
        if (kept := self.kept) is not None:
            kept.keep(None)
        self.drop()

    def drop(self) -> None:
        """Close the connections, also those of abandoned statements."""
        super().drop()
        drop_abandoned(self.abandoned)

    def leave_standby(self, hosts: tuple[Host, ...] = ()) -> None:
        """Close the connections, and prefer the second of `hosts`, by default of the current ones.

        After a failover, that server or the same address may lead to the primary.
        """
        self.drop()
        hosts = hosts or self._hosts
        self._hosts = (*hosts[1:], *hosts[:1])

    def refresh(self) -> None:
        """Follow a change of the alias's settings, and reclaim abandoned connections."""
        settings = connections.settings[self._alias]
        if settings != self._settings:
            self._settings = {**settings, "OPTIONS": dict(settings["OPTIONS"])}
            self._hosts = ()
            self.drop()
        self._reclaim()

    def _reclaim(self) -> None:
        if self.abandoned:
            collect_abandoned(self.abandoned, ABANDONED_MAX)

    def _await_reclaim(self, age_max_s: float) -> None:
        try:
            statement = self.abandoned.pop()
        except IndexError:
            return
        try:
            poll = select.poll()
            poll.register(statement.fileno(), select.POLLIN)
            while not statement.advance() and poll_until(poll, statement.at + age_max_s):
                pass
        finally:
            statement.abandon()


_pools: dict[str, ProcessPool] = {}
_no_db_connection: Any = None
"""Django's latest connection for creating or dropping a test database.

A background thread may finish a call after `drop_all`, and its connection would make DROP DATABASE
fail.
"""


def pool_of(alias: str) -> ProcessPool:
    """Return the pool of a database alias, ready for a call."""
    runtime.check_fork()
    pool = _pools.get(alias) or _pools.setdefault(alias, ProcessPool(alias))
    pool.refresh()
    return pool


def drop_all(using: str | None = None) -> None:
    """Close this process's pooled connections, to one database alias or to all."""
    runtime.check_fork()
    for alias, pool in list(_pools.items()):
        if using in (None, alias):
            pool.close()


def _reset_after_fork() -> None:
    for pool in _pools.values():
        inherited = set(pool.disown())
        # The child's copy of the socket would keep the session open after the parent's death.
        if (kept := pool.kept) is not None and kept.connection is not None:
            inherited.add(kept.connection)
        for connection in inherited:
            connection.abandon()
    _pools.clear()


def _close_before_test_database_is_dropped(*, connection: Any, **_: Any) -> None:
    global _no_db_connection  # noqa: PLW0603
    if connection.alias == NO_DB_ALIAS:
        _no_db_connection = connection
        drop_all()


runtime.register(after_fork=_reset_after_fork, before_patch=drop_all, after_patch=_pools.clear)
connection_created.connect(_close_before_test_database_is_dropped, dispatch_uid=__name__)
