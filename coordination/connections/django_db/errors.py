"""The errors of Concord's own SQL, and their translation from psycopg's and Django's errors."""

import psycopg
from django.db import DatabaseError, InterfaceError, NotSupportedError, OperationalError
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.transaction import TransactionManagementError

from coordination.connections import sqlstates
from coordination.connections.database_errors import StatementError as StatementError  # noqa: PLC0414
from coordination.connections.database_errors import ends_session, sqlstate_of
from coordination.connections.django_db import patches
from coordination.connections.read_only_sessions import is_read_only
from coordination.exceptions import (
    CoordinationError,
    LockLost,
    NotSupportedByStore,
    OutcomeUnknown,
    StoreUnavailable,
    TransactionAborted,
)


class ConnectionLost(OutcomeUnknown):
    """The connection broke after the statement was sent, so it may or may not have been applied."""


class DatabaseUnavailable(StoreUnavailable, OperationalError):
    """An ORM query lost its connection, and was not applied. The cause is psycopg's error."""


class TransactionLost(DatabaseUnavailable, TransactionManagementError):
    """A block went on after it had lost a session. Django's own error for that is the second."""


class DatabaseOutcomeUnknown(OutcomeUnknown, OperationalError):
    """An ORM query lost its connection, and may have been applied. The cause is psycopg's error."""


class DatabaseTransactionAborted(TransactionAborted, DatabaseError):
    """The shared commit of an `atomic()` block was aborted."""


class DatabaseNotSupported(NotSupportedByStore, NotSupportedError):
    """The databases of an `atomic()` block cannot share a commit."""


class DatabaseLockLost(LockLost, DatabaseError):
    """A lock was lost. Unless this is a CommitRefused, work under it may have been committed."""


class CommitRefused(DatabaseLockLost):
    """A transaction was rolled back, because a lock that it ran under was lost.

    Nothing of that transaction was committed, so it is safe to repeat.
    """


_DATABASE_ERRORS: dict[type[CoordinationError], type[CoordinationError]] = {
    LockLost: DatabaseLockLost,
    OutcomeUnknown: DatabaseOutcomeUnknown,
    StoreUnavailable: DatabaseUnavailable,
    TransactionAborted: DatabaseTransactionAborted,
    NotSupportedByStore: DatabaseNotSupported,
}
for _base, _subclass in _DATABASE_ERRORS.items():
    _subclass.code = _base.code
TransactionLost.code = StoreUnavailable.code
CommitRefused.code = LockLost.code

DeadlockDetected = psycopg.errors.DeadlockDetected
"""PostgreSQL's own error, which retry decorators recognize by its SQLSTATE."""

UNREACHABLE = (StoreUnavailable, ConnectionLost)
"""The errors for a server that did not respond, whether or not it received the statement."""


def as_database_error(error: CoordinationError) -> CoordinationError:
    """Return the error of a failed commit as one that is also Django's DatabaseError."""
    for base, subclass in _DATABASE_ERRORS.items():
        if isinstance(error, base) and not isinstance(error, DatabaseError):
            converted = subclass(str(error))
            vars(converted).update(vars(error))
            return converted.with_traceback(error.__traceback__)
    return error


def is_connection_error(error: BaseException | None) -> bool:
    """Return whether Django's `error` reports a lost connection to PostgreSQL."""
    if not isinstance(error, DatabaseError | InterfaceError):
        return False
    cause = error.__cause__
    has_no_reply = isinstance(cause, psycopg.OperationalError) and not cause.sqlstate
    return has_no_reply or ends_session(cause)


def close_if_standby(connection: BaseDatabaseWrapper) -> bool:
    """Close the connection if its server is read-only, such as the old primary after a failover.

    Return whether it was closed. The check needs no query, because PostgreSQL tells the client
    whenever `in_hot_standby` or `default_transaction_read_only` changes. A read-only transaction of
    the caller's changes neither setting, so it is not mistaken for a standby.
    """
    if not is_read_only(connection.connection):
        return False
    discard(connection)
    return True


def discard(connection: BaseDatabaseWrapper) -> None:
    """Close a PostgreSQL connection for good: `close()` alone would return it to Django's pool."""
    if (raw := patches.session_of(connection)) is not None:
        raw.close()
    connection.close()


def translate_error(
    error: Exception, *, connection: BaseDatabaseWrapper
) -> StatementError | ConnectionLost | StoreUnavailable:
    """Translate an error of psycopg or Django into one of Concord's.

    Also closes the connection if it is broken or its server is read-only, because the same address
    may lead to the new primary by now.
    """
    cause = error.__cause__ if isinstance(error, DatabaseError | InterfaceError) else error
    sqlstate = sqlstate_of(cause)
    raw = connection.connection
    broken = raw is None or raw.closed or raw.broken
    # An error without a SQLSTATE comes from psycopg itself, or was raised by a participant's code.
    no_reply = not sqlstate and isinstance(cause, psycopg.OperationalError)
    if no_reply or ends_session(cause) or broken:
        discard(connection)
        return ConnectionLost(
            f"connection to {connection.alias!r} lost: {error}", store=connection.alias
        )
    # the position in Concord's SQL is no help to users
    message, _, _ = str(error).partition("\nCONTEXT:")
    if sqlstate == sqlstates.READ_ONLY and close_if_standby(connection):
        return StoreUnavailable(
            f"database {connection.alias!r} is read-only: {message.strip()}", store=connection.alias
        )
    return StatementError(message.strip(), sqlstate=sqlstate)
