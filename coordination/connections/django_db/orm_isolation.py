"""Runs Concord's own ORM queries at READ COMMITTED, whatever the project's default level is.

These queries lock rows and compare-and-set. At a stricter level PostgreSQL aborts them as soon as
two processes touch the same row, and under SERIALIZABLE their reads also abort the project's
transactions.
"""

from collections.abc import Callable
from contextlib import AbstractContextManager

from django.db import OperationalError

from coordination.connections import sqlstates
from coordination.connections.database_errors import sqlstate_of
from coordination.connections.django_db.database import in_transaction
from coordination.connections.django_db.deadlines import atomic_with_deadline, translate_timeouts
from coordination.connections.django_db.durability import MAKE_DURABLE
from coordination.exceptions import StoreUnavailable


class SerializationFailure(StoreUnavailable, OperationalError):
    """The caller's transaction conflicts with another one and must be retried from its start.

    It is also Django's OperationalError, caused by the driver's error with its `sqlstate`, so
    existing retry loops recognize it.
    """


SerializationFailure.code = StoreUnavailable.code


def conflict_error(error: Exception, *, store: str, using: str) -> SerializationFailure:
    """Return the error for a serialization failure or a deadlock in the caller's transaction."""
    return SerializationFailure(
        f"Store {store!r} in database {using!r}: {error}. The transaction cannot be "
        "committed: run it again from its start.",
        store=store,
        reason=str(error),
    )


def read_committed(using: str) -> AbstractContextManager[None]:
    """Run the block in `atomic_with_deadline`, at READ COMMITTED and durably on PostgreSQL.

    If the caller already has a transaction open, its settings stay as they are.
    """
    return atomic_with_deadline(
        using,
        "SET TRANSACTION ISOLATION LEVEL READ COMMITTED",
        f"SELECT {MAKE_DURABLE}",
        is_own=True,
    )


def retry_read_committed[T](write: Callable[[], T], *, using: str) -> T:
    """Run `write`, and retry it at READ COMMITTED after a serialization failure.

    `write` must be a single statement or idempotent. Unlike `read_committed`, this costs no extra
    round trips where READ COMMITTED is already the default. `translate_timeouts` lists the errors.
    """
    try:
        with translate_timeouts(using):
            return write()
    except OperationalError as error:
        conflict = sqlstate_of(error) == sqlstates.SERIALIZATION_FAILURE
        if not conflict or in_transaction(using):
            raise
    with read_committed(using):
        return write()
