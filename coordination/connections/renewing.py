"""Which of this thread's connections to databases are given up between two pieces of work."""

from contextlib import suppress

import django.db
from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from coordination.connections.database_errors import left_standby


def close_old_connections() -> None:
    """As Django's, and those that failed at a standby, which is the old primary after a failover.

    Django takes them for sound, since a standby answers, and would keep them as long as it lives.
    """
    for connection in connections.all(initialized_only=True):
        _close_if_standby(connection)
    django.db.close_old_connections()


def release_connections() -> None:
    """As `close_old_connections`, around each call in a thread of Concord's. Never raises.

    SQLite files stay open: they occupy nothing on a server, and reopening costs more than a call.
    """
    for connection in connections.all(initialized_only=True):
        if connection.connection is not None and connection.vendor != "sqlite":
            # The call has its result, and an error here means that the connection is gone anyway.
            with suppress(django.db.Error):
                _close_if_standby(connection)
                connection.close_if_unusable_or_obsolete()


def _close_if_standby(connection: BaseDatabaseWrapper) -> None:
    raw = connection.connection
    if raw is None or connection.vendor != "postgresql" or not connection.errors_occurred:
        return
    if not (connection.in_atomic_block or raw.closed):
        left_standby(connection)
