"""Keeps one session of a process open, so that the server can see that the process is alive.

The pool goes on using the session, so this usually costs no connection. If a deadline or the pool
closes its connection, the session stays open and unused until another has taken its place.
"""

import weakref

from coordination.connections.postgresql.connection import PostgreSQLConnection
from coordination.runtime.finalizers import quiet_at_exit


class KeptSession:
    """Keeps a session open for as long as this object is referenced."""

    def __init__(self) -> None:
        self.connection: PostgreSQLConnection | None = None

    def keep(self, connection: PostgreSQLConnection | None) -> None:
        """Keep the session of this connection, and no longer the previous one."""
        if connection is not None:
            connection.keeper = weakref.ref(self)
        previous, self.connection = self.connection, connection
        if previous is not None and previous.is_closed:
            previous.close()

    @quiet_at_exit
    def __del__(self) -> None:
        self.keep(None)
