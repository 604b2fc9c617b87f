"""The transaction that Django's `TestCase` wraps around a test and rolls back afterwards.

The code under test did not open that transaction, so Concord behaves as it does outside `atomic()`.
However, statements that read or change the test's uncommitted rows must still run on the test's
connection, because no other connection can see those rows.
"""

from collections.abc import Iterable

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from coordination.connections.django_db import database
from coordination.connections.django_db.database import ConnectionLost, StatementError
from coordination.connections.django_db.own_atomic import OwnAtomic
from coordination.connections.statements import Params, Row
from coordination.exceptions import StoreUnavailable


def is_open(using: str) -> bool:
    """Return whether this thread's connection is inside the transaction of a `TestCase`."""
    # Not `connections[using]`: a worker thread would have to check that object after every task.
    return any(
        each.alias == using and wraps(each) for each in connections.all(initialized_only=True)
    )


def wraps(connection: BaseDatabaseWrapper) -> bool:
    """Like `is_open`, for a connection."""
    blocks = connection.atomic_blocks
    return bool(blocks) and getattr(blocks[0], "_from_testcase", False)


def allowed(candidates: Iterable[BaseDatabaseWrapper]) -> list[BaseDatabaseWrapper]:
    """Return the connections, apart from those that a running test's `databases` leave out."""
    return [each for each in candidates if type(each.connect).__name__ != "_DatabaseFailure"]


def forbids(connection: BaseDatabaseWrapper) -> bool:
    """Return whether the running test has left this database out of its `databases`."""
    return not allowed([connection])


def is_innermost(using: str) -> bool:
    """Return whether a `TestCase` has a transaction open and the code under test has none."""
    return wraps_directly(connections[using])


def wraps_directly(connection: BaseDatabaseWrapper) -> bool:
    """Like `is_innermost`, for a connection."""
    blocks = connection.atomic_blocks
    return bool(blocks) and getattr(blocks[-1], "_from_testcase", False)


def depth(connection: BaseDatabaseWrapper) -> int:
    """Return how many of the open `atomic()` blocks belong to a `TestCase`."""
    if not wraps(connection):
        return 0
    return sum(getattr(block, "_from_testcase", False) for block in connection.atomic_blocks)


def savepoint(using: str) -> OwnAtomic:
    """Return an `atomic()` that Django and Concord treat as a part of the test's transaction."""
    block = OwnAtomic(using)
    vars(block)["_from_testcase"] = True
    return block


def rows(using: str, sql: str, params: Params, *, store: str, deadline_ms: int) -> list[Row]:
    """Run a statement like `PostgreSQLPool.rows`, but in a savepoint of the test's transaction.

    Raises StoreUnavailable if the statement fails. The test's transaction stays usable.
    """
    try:
        with OwnAtomic(using):
            return database.rows(using, sql, params, deadline_ms=deadline_ms)
    except (StatementError, ConnectionLost) as error:
        raise StoreUnavailable(
            f"Store {store!r} in database {using!r}: the statement was not applied: {error}.",
            store=store,
            reason=str(error),
        ) from error
