"""Detects a transaction pooler, such as PgBouncer, in front of PostgreSQL."""

from contextlib import closing

from django.db import connections

from coordination.connections.django_db import database
from coordination.connections.django_db.database import StatementError
from coordination.connections.postgresql.connection import (
    PostgreSQLConnection,
    PostgreSQLConnectionLost,
)
from coordination.connections.statements import first_value
from coordination.runtime import clock

DEADLINE_S = 2.0
BACKEND_PID = b"SELECT pg_backend_pid()"
HAS_CONCORD_STATEMENTS = (
    "SELECT EXISTS (SELECT FROM pg_prepared_statements WHERE starts_with(name, %s))"
)


def is_transaction_pooler(alias: str) -> bool:
    """Return whether the database alias connects through a transaction pooler such as PgBouncer.

    Return False if the test cannot connect or its query fails.
    """
    try:
        until = clock.monotonic() + DEADLINE_S
        with closing(PostgreSQLConnection(alias, until, prepares=False)) as connection:
            return shares_its_session(connection, alias)
    except PostgreSQLConnectionLost, StatementError:
        return False


def shares_its_session(connection: PostgreSQLConnection, alias: str) -> bool:
    """Return whether `connection` changes its server process, or shares it with a second one.

    Raises PostgreSQLConnectionLost or StatementError.
    """
    if not connection.behind_pooler:
        return False
    until = clock.monotonic() + DEADLINE_S

    def server_pids(client: PostgreSQLConnection) -> set[int]:
        return {first_value(client.run(BACKEND_PID, (), until)) for _ in range(3)}

    own = server_pids(connection)
    with closing(PostgreSQLConnection(alias, until, prepares=False)) as other:
        others = server_pids(other)
        own |= server_pids(connection)
    return len(own) > 1 or len(others) > 1 or own == others


def mixes_prepared_statements(alias: str) -> bool:
    """Return whether a pooler could make one process run another's prepared statement.

    Each process numbers its own prepared statements, so their names can collide on a shared server
    connection. That happens if the alias prepares statements by name and the pooler does not rename
    them. A pooler that supports prepared statements does rename them.
    """
    if connections[alias].get_connection_params().get("prepare_threshold") is None:
        return False
    try:
        has_statements: bool = database.value(alias, HAS_CONCORD_STATEMENTS, ["concord_"])
    except StatementError:  # another process has already used the name on that connection
        return True
    return has_statements
