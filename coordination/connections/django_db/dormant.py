"""Keeps connections out of a block until any code accesses them.

The first access to a connection object, or to its session, wakes it before that access proceeds.
No code can therefore tell it from a connection that has been in the block from the start.
"""

from collections.abc import Callable, Iterable
from typing import Any

import psycopg

from coordination import runtime
from coordination.connections import psycopg_patches
from coordination.connections.django_db import patches


class DormantConnections:
    """The idle connections of one block that no code has accessed yet."""

    def __init__(self) -> None:
        self.connections: dict[str, Any] = {}
        self._sessions: dict[str, Any] = {}
        """An old cursor reaches these without Django."""
        self._on_wake: Callable[[Any], None] | None = None
        self.lock = runtime.reentrant_mutex()
        """Held while a connection wakes, which another thread can cause by reading an attribute."""

    def watch(self, connections: Iterable[Any], on_wake: Callable[[Any], None]) -> None:
        """Call `on_wake(connection)` before the first access to each connection, until `close`."""
        self._on_wake = on_wake
        for connection in connections:
            if type(connection) is not connection.__class__:  # an APM agent's proxy
                on_wake(connection)
                continue
            self.connections[connection.alias] = connection
            session = connection.connection
            if type(session) is psycopg.Connection:
                self._sessions[connection.alias] = session
            elif session is not None and connection.vendor == "postgresql":
                self._sessions[connection.alias] = psycopg_patches.unwrap(session)
        patches.trap_access(self._sessions, self.wake)
        patches.trap_access(self.connections, self.wake)

    def wake(self, alias: str) -> None:
        """Wake the connection with this alias, if it is dormant."""
        with self.lock:
            if alias not in self.connections or self._on_wake is None:
                return
            connection = self.connections[alias]
            try:
                self._wake(alias, connection, self._on_wake)
            except BaseException:
                # A signal handler has raised. If the block goes on, no write may autocommit.
                self._wake(alias, connection, self._on_wake)
                raise

    def _wake(self, alias: str, connection: Any, on_wake: Callable[[Any], None]) -> None:
        self.connections.pop(alias, None)
        patches.remove_traps([connection, self._sessions.get(alias)])
        self._sessions.pop(alias, None)
        on_wake(connection)

    def wake_all(self) -> None:
        """Wake every connection that is still dormant."""
        for alias in list(self.connections):
            self.wake(alias)

    def close(self) -> None:
        """Stop watching. The connections are then as they were before the block."""
        with self.lock:
            self._on_wake = None
            patches.remove_traps([*self.connections.values(), *self._sessions.values()])
            self.connections.clear()
            self._sessions.clear()
