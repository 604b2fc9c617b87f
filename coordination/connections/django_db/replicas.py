"""Detects read replicas, so that Concord does not act on a replica's copy of its tables."""

from django.db import connections

from coordination.connections import read_only_sessions
from coordination.connections.django_db.deadlines import statement_deadline
from coordination.connections.django_db.errors import close_if_standby
from coordination.runtime import clock

_replica_until: dict[str, float] = {}
"""When each replica is checked again on a new session, because it may have been promoted."""


def is_replica(using: str) -> bool:
    """Return whether the database `using` is a read replica.

    That is the case if it has the TEST["MIRROR"] setting or its PostgreSQL server is read-only.
    Inside `atomic()`, the server is not checked and counts as writable. A connection to a read-only
    server is closed. Raises Django's OperationalError if connecting fails.
    """
    connection = connections[using]
    if connection.settings_dict["TEST"].get("MIRROR"):
        return True
    if connection.vendor != "postgresql" or connection.in_atomic_block:
        return False
    if clock.monotonic() < _replica_until.get(using, 0.0):
        return True
    with statement_deadline(using):
        connection.ensure_connection()
    if connection.connection.closed or not close_if_standby(connection):
        return False
    _replica_until[using] = clock.monotonic() + read_only_sessions.KEEP_S
    return True
