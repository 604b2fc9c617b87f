"""Which database aliases are read replicas, whose copies of Concord's tables nothing may act on."""

from django.db import connections

from coordination import clock
from coordination.connections.database_errors import left_standby

RECHECK_S = 5.0
"""How long an alias counts as a replica before its server is asked again: it may be promoted."""

_replica_until: dict[str, float] = {}


def is_replica(using: str) -> bool:
    """Return whether the alias has TEST["MIRROR"], or leads to a PostgreSQL that takes no writes.

    Raises Django's OperationalError when it cannot connect.
    """
    connection = connections[using]
    if connection.settings_dict["TEST"].get("MIRROR"):
        return True
    if connection.vendor != "postgresql" or connection.in_atomic_block:
        return False
    if clock.monotonic() < _replica_until.get(using, 0.0):
        return True
    connection.ensure_connection()
    if connection.connection.closed or not left_standby(connection):
        return False
    _replica_until[using] = clock.monotonic() + RECHECK_S
    return True
