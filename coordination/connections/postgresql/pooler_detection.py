"""Detects a transaction pooler, such as PgBouncer, in front of PostgreSQL."""

from contextlib import closing
from functools import partial

from django.db import connections

from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement, StatementError
from coordination.connections.postgresql.connection import (
    PostgreSQLConnection,
    PostgreSQLConnectionLost,
)
from coordination.runtime import clock

DEADLINE_S = 2.0
BACKEND_PID = b"SELECT pg_backend_pid()"
HAS_CONCORD_STATEMENTS = Statement(
    "SELECT EXISTS (SELECT FROM pg_prepared_statements WHERE starts_with(name, %s))", ("concord_",)
)


def is_transaction_pooler(alias: str) -> bool:
    """Return whether the database alias connects through a transaction pooler such as PgBouncer.

    The test opens two connections. A pooler is present if both report the same server process, or
    if either changes its server process between statements. Return False if the test cannot connect
    or its query fails.
    """
    until = clock.monotonic() + DEADLINE_S
    connect = partial(PostgreSQLConnection, alias, until, prepares=False)
    try:
        with closing(connect()) as one, closing(connect()) as other:
            pairs = [
                (one.run(BACKEND_PID, (), until), other.run(BACKEND_PID, (), until))
                for _ in range(3)
            ]
    except (PostgreSQLConnectionLost, StatementError):
        return False
    return pairs[0][0] == pairs[0][1] or pairs.count(pairs[0]) < len(pairs)


def mixes_prepared_statements(alias: str) -> bool:
    """Return whether a pooler could make one process run another's prepared statement.

    Each process numbers its own prepared statements, so their names can collide on a shared server
    connection. That happens if the alias prepares statements by name and the pooler does not rename
    them. A pooler that supports prepared statements does rename them.
    """
    if connections[alias].get_connection_params().get("prepare_threshold") is None:
        return False
    try:
        has_statements: bool = database.run(alias, HAS_CONCORD_STATEMENTS)[0].rows[0][0]
    except StatementError:  # another process has already used the name on that connection
        return True
    return has_statements
