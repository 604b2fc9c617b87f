"""What can come of a statement besides rows, and how psycopg's and Django's errors say it."""

import psycopg
from django.db import DatabaseError, InterfaceError
from django.db.backends.base.base import BaseDatabaseWrapper

from coordination.exceptions import OutcomeUnknown, StoreUnavailable

UNDEFINED_OBJECT = "42704"
NOT_IN_PREREQUISITE_STATE = "55000"
READ_ONLY = "25006"
SERIALIZATION_FAILURE = "40001"

CONNECTION_FAILURES = ("08", "57P01", "57P02", "57P03", "57P05", "25P03", "25P04")
"""SQLSTATE prefixes after which nothing is known about the statement in flight."""

SQLITE_BUSY, SQLITE_LOCKED = 5, 6
"""Not of `sqlite3`: Python may have been built without it."""


class ConnectionLost(OutcomeUnknown):
    """The connection broke after the statement was sent: it may or may not have taken effect."""


UNREACHABLE = (StoreUnavailable, ConnectionLost)
"""No answer, whether or not the statement arrived."""


class StatementRefused(Exception):
    """The server answered no. `sqlstate` says why; nothing of the statement took effect."""

    def __init__(self, message: str, *, sqlstate: str) -> None:
        super().__init__(message)
        self.sqlstate = sqlstate


def sqlite_code(error: BaseException) -> int:
    """What SQLite says of an error of Django's; 0 where it is none of SQLite's."""
    # The extended codes (SQLITE_BUSY_SNAPSHOT) have the plain one in their last byte.
    return int(getattr(error.__cause__, "sqlite_errorcode", 0)) & 0xFF


def left_standby(connection: BaseDatabaseWrapper) -> bool:
    """Close it if its server takes no writes, as one that was the primary until a failover.

    PostgreSQL reports both as they change, so nobody need ask it. A caller's own read-only
    transaction is neither. Returns whether it was closed.
    """
    raw = connection.connection
    reported = (b"in_hot_standby", b"default_transaction_read_only")
    if all(raw.pgconn.parameter_status(each) != b"on" for each in reported):
        return False
    discard(connection)
    return True


def discard(connection: BaseDatabaseWrapper) -> None:
    """Close a PostgreSQL connection for good: `close()` alone would return it to Django's pool."""
    if connection.connection is not None:
        connection.connection.close()
    connection.close()


def translate(
    error: Exception, *, connection: BaseDatabaseWrapper
) -> StatementRefused | ConnectionLost | StoreUnavailable:
    """Turn an error of psycopg or of Django's wrapper into one of ours.

    Drops a connection that is dead, or leads to a server that takes no writes: the address of that
    may lead to the new primary by now.
    """
    cause = error.__cause__ if isinstance(error, DatabaseError | InterfaceError) else error
    sqlstate = getattr(cause, "sqlstate", None) or ""
    raw = connection.connection
    broken = raw is None or raw.closed or raw.broken
    # Without a SQLSTATE it is psycopg's own word, or a body's that raised such an error itself.
    unanswered = not sqlstate and isinstance(cause, psycopg.OperationalError)
    if unanswered or sqlstate.startswith(CONNECTION_FAILURES) or broken:
        discard(connection)
        return ConnectionLost(
            f"connection to {connection.alias!r} lost: {error}", store=connection.alias
        )
    said, _, _ = str(error).partition("\nCONTEXT:")  # where in our own functions helps nobody
    if sqlstate == READ_ONLY and left_standby(connection):
        return StoreUnavailable(
            f"database {connection.alias!r} takes no writes: {said.strip()}", store=connection.alias
        )
    return StatementRefused(said.strip(), sqlstate=sqlstate)
