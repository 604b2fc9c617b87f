"""READ COMMITTED for Concord's own ORM queries, whatever the project's default level is.

They lock rows and compare and set. At a stricter level PostgreSQL aborts them as soon as two
processes meet at a row, and under SERIALIZABLE their reads abort the project's transactions too.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TypeVar

from django.db import OperationalError, connections, transaction

from coordination.connections.database import in_transaction
from coordination.connections.database_errors import StatementRefused
from coordination.exceptions import StoreUnavailable

T = TypeVar("T")

SERIALIZATION_FAILURE = "40001"


class SerializationFailure(StoreUnavailable, OperationalError):
    """The caller's transaction conflicts with another one; run all of it again.

    Code that retries such transactions finds what the ORM would raise: Django's OperationalError,
    caused by the driver's error with its `sqlstate`.
    """


SerializationFailure.code = StoreUnavailable.code


def raise_if_conflict(refused: StatementRefused, *, store: str, using: str) -> None:
    """Raise SerializationFailure if that is why a statement in the caller's `atomic()` failed."""
    if refused.sqlstate == SERIALIZATION_FAILURE:
        raise SerializationFailure(
            f"Store {store!r} in database {using!r}: {refused}. The transaction cannot be "
            "committed: run it again from its start.",
            store=store,
            reason=str(refused),
        ) from refused.__cause__


@contextmanager
def read_committed(using: str) -> Iterator[None]:
    """As `atomic()`, at READ COMMITTED. Inside the caller's transaction it has that one's level."""
    connection = connections[using]
    begins = connection.vendor == "postgresql" and not in_transaction(using)
    with transaction.atomic(using=using):
        if begins:
            with connection.cursor() as cursor:
                cursor.execute("SET TRANSACTION ISOLATION LEVEL READ COMMITTED")
        yield


def retry_read_committed(write: Callable[[], T], *, using: str) -> T:
    """Run `write`, which is one statement or idempotent; again at READ COMMITTED after a conflict.

    Unlike `read_committed`, it costs no round trips where that is the default already.
    """
    try:
        return write()
    except OperationalError as error:
        conflict = getattr(error.__cause__, "sqlstate", None) == SERIALIZATION_FAILURE
        if not conflict or in_transaction(using):
            raise
    with read_committed(using):
        return write()
