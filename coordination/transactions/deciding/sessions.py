"""The sessions on which one attempt at recovery runs."""

import math
import time
from collections.abc import Callable, Iterable
from contextlib import ExitStack, suppress
from functools import partial
from typing import Any, Self

import django.db
from django.db import connections

from coordination import runtime
from coordination.connections import sqlstates
from coordination.connections.database_errors import (
    DATABASE_ERRORS,
    ErrorKind,
    classify,
    is_refusal,
    sqlstate_of,
)
from coordination.connections.django_db import atomic_blocks, database, held_session, patches
from coordination.connections.django_db.connecting import connect_by, one_line
from coordination.connections.django_db.database import Statement
from coordination.connections.django_db.lifecycle import is_pooled, without_pool
from coordination.connections.django_db.pending_query import TextRows
from coordination.runtime import clock, deadlines
from coordination.transactions.branches import role_ownership
from coordination.transactions.core.types import Outcome
from coordination.transactions.errors import StepFailed

REQUEST_S = 2.0
QUEUE_S = 120.0
"""PgBouncer's own default limit for the wait in its queue."""
OPEN_MAX = 8
"""How many sessions an attempt opens at once. With more aliases than this, it leaves none open."""
RELEASE_S = 0.5
FREE_SLOT_S = 0.02
"""How long a server may take to notice that a session has ended."""
FREE_SLOT_TRIES = 5


class Obstacle(Exception):
    """A database keeps a commit from being finished for now."""

    def __init__(self, alias: str, problem: str) -> None:
        super().__init__(f"database {alias!r} {problem}")
        self.alias = alias


class Sessions:
    """A context manager that uses this thread's idle sessions, and opens those that it lacks."""

    def __init__(
        self, given: Iterable[Any] = (), *, makes_room: bool = False, outwaits_queue: bool = False
    ) -> None:
        """Connect nothing yet.

        Args:
            given: connections whose open transactions may be rolled back.
            makes_room: end the other sessions if a server has no connection left.
            outwaits_queue: allow much time for the first request, which a pooler may hold back.
        """
        runtime.check_fork()
        self._given = {connection.alias: connection for connection in given}
        self._makes_room = makes_room
        self._outwaits_queue = outwaits_queue
        self._used: dict[str, Any] = {}
        self._opened: list[Any] = []
        self._unreachable: dict[str, Obstacle] = {}
        self._cleanup = ExitStack()
        self.aliases: dict[str, str] = {}
        """The aliases that have been looked up, by the identity of their databases."""
        self.was_refused = False
        """Whether a server had no connection left."""
        self.waiting_since = math.inf
        """The start of the first request to a database, while that has had no reply."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._cleanup.close()

    def query(self, alias: str, sql: str) -> list[TextRows]:
        """Run statements as one transaction, and return the rows of each. Raises Obstacle."""
        return self._request(alias, partial(held_session.query, sql=sql))

    def finish(self, alias: str, name: str, outcome: Outcome) -> bool:
        """Finish a prepared transaction. Return False if another process has, or is at it."""
        command = "COMMIT" if outcome is Outcome.COMMITTED else "ROLLBACK"
        return self._request(alias, partial(_finish, name=name, command=command))

    def is_unreachable(self, alias: str) -> bool:
        """Return whether a request to this database has had no reply."""
        return alias in self._unreachable

    def is_connected(self, alias: str) -> bool:
        """Return whether a request to this database needs no new session."""
        connection = self._used.get(alias) or self._given.get(alias)
        return connection is not None and held_session.is_responsive(connection)

    def drop(self, alias: str) -> None:
        """End a session that leads to a standby, because its address may have a primary by now."""
        held_session.end(self._used[alias])

    def _request[T](self, alias: str, call: Callable[..., T]) -> T:
        if alias in self._unreachable:
            raise self._unreachable[alias]
        if alias not in connections.settings or not database.is_postgresql(alias):
            raise Obstacle(alias, "is not a PostgreSQL database in this process's DATABASES")
        if deadlines.is_over():
            raise Obstacle(alias, "was not reached in time")
        started = clock.monotonic()
        until = deadlines.cap(started + REQUEST_S)
        outwaits_queue = self._outwaits_queue
        self._outwaits_queue = False
        earlier_wait = self.waiting_since
        if alias not in self._used:
            self.waiting_since = min(earlier_wait, started)
        try:
            connection = self._connection(alias, until)
            if outwaits_queue and held_session.seems_pooled(connection.connection):
                until = deadlines.cap(started + QUEUE_S)
            return call(connection, until=until)
        except (*DATABASE_ERRORS, StepFailed) as error:
            self.was_refused |= is_refusal(error)
            if classify(error) is not ErrorKind.UNREACHABLE:
                raise Obstacle(alias, f"failed: {one_line(error)}") from error
            self._unreachable[alias] = Obstacle(alias, f"is unreachable: {one_line(error)}")
            raise self._unreachable[alias] from error
        finally:
            if clock.monotonic() < until:
                self.waiting_since = earlier_wait

    def _connection(self, alias: str, until: float) -> Any:
        connection = self._used.get(alias)
        if connection is not None and held_session.is_responsive(connection):
            return connection
        connection = self._given[alias] if self.is_connected(alias) else self._free(alias)
        self._cleanup.callback(_release, connection)
        if not held_session.is_responsive(connection):
            self._close_later(connection)
            self._connect(connection, until)
        self._used[alias] = connection
        return connection

    def _close_later(self, connection: Any) -> None:
        """Keep a search through many databases from using up a server's connections."""
        if len(connections.settings) > OPEN_MAX:
            self._cleanup.callback(_close, connection)
            self._opened.append(connection)
            if len(self._opened) > OPEN_MAX:
                _close(self._opened.pop(0))

    def _free(self, alias: str) -> Any:
        own = connections[alias]
        if not database.has_transaction(own):
            # Django's pool may be empty, because the threads that wait have its connections.
            can_connect = patches.session_of(own) is None and not is_pooled(own)
            if can_connect or held_session.is_idle(own):
                return own
        temporary = without_pool(alias)
        temporary.settings_dict["AUTOCOMMIT"] = True
        self._cleanup.callback(temporary.close)
        return temporary

    def _connect(self, connection: Any, until: float) -> None:
        connect = partial(connect_by, connection, until, type(connection).ensure_connection)
        for _ in range(FREE_SLOT_TRIES if self._makes_room else 0):
            try:
                return _as_current(connection, connect)
            except django.db.Error as error:
                if not is_refusal(error):
                    raise
            for other in (*self._used.values(), *self._given.values()):
                held_session.end(other)
            time.sleep(FREE_SLOT_S)
        return _as_current(connection, connect)


def _as_current[T](connection: Any, call: Callable[[], T]) -> T:
    """Run `call`, which may look the connection up by its alias, as a signal receiver does."""
    usual = connections[connection.alias]
    try:
        patches.set_connection(connection.alias, connection)
        return call()
    finally:
        patches.set_connection(connection.alias, usual)


def _finish(connection: Any, *, name: str, command: str, until: float) -> bool:
    sql = f"{command} PREPARED '{name}'"
    request = held_session.start_command(connection, sql, until=until, holds=True)
    _as_current(connection, partial(database.wait, request))
    if sqlstate_of(request.error) == sqlstates.INSUFFICIENT_PRIVILEGE:
        finish = partial(role_ownership.finish_as_owner, connection.alias, name, Statement(sql))
        with atomic_blocks.outside_transaction(connection.alias):
            request = deadlines.run(finish, until=until)
    if sqlstate_of(request.error) in (
        sqlstates.UNDEFINED_OBJECT,
        sqlstates.NOT_IN_PREREQUISITE_STATE,
    ):
        return False
    request.replies()
    return True


def _close(connection: Any) -> None:
    _release(connection)
    if patches.state_of(connection).loan is None:  # a shared session goes back to its pool
        connection.close()


def _release(connection: Any) -> None:
    held_session.release(connection, until=clock.monotonic() + RELEASE_S)
    if not held_session.is_idle(connection) and not connection.in_atomic_block:
        with suppress(django.db.Error):
            connection.close()
