"""`atomic()` blocks: what an error does to the one around it, and those that nobody leaves."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress

from django.db import DatabaseError, connections, models
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.transaction import TransactionManagementError

from coordination.connections import testcase
from coordination.connections.database import in_transaction
from coordination.connections.deadlines import answering, writing
from coordination.connections.renewing import without_pool


def entered() -> list[str]:
    """Aliases of the databases whose `atomic()` is open here, other than that of a `TestCase`."""
    return [
        each.alias
        for each in connections.all(initialized_only=True)
        if each.in_atomic_block and not testcase.is_innermost(each.alias)
    ]


@contextmanager
def unharmed(using: str, *refusals: type[Exception]) -> Iterator[None]:
    """Keep the block around usable when one of `refusals` is raised: nothing was written then.

    Django takes any error inside a save for one of the database's and dooms the block. A refusal is
    told by a statement that succeeded and matched no row, so the caller may catch it and go on.
    """
    connection = connections[using]
    sound = connection.in_atomic_block and not connection.needs_rollback
    try:
        yield
    except refusals:
        if sound:
            connection.needs_rollback = False
        raise


@contextmanager
def saving(model: type[models.Model], using: str, *refusals: type[Exception]) -> Iterator[None]:
    """The block in which a row of `model` is saved, so that a refusal leaves nothing written.

    Raises OutcomeUnknown or StoreUnavailable when the server does not answer.
    """
    # Of several tables one may have been written before the refusal.
    concrete = model._meta.concrete_model
    if concrete is not None and concrete._meta.parents:
        with writing(using):
            yield
    else:
        with answering(using), unharmed(using, *refusals):
            yield


@contextmanager
def ended(using: str) -> Iterator[None]:
    """See that what this block begins is over behind it, wherever a signal's handler raises.

    Django's `atomic()` may be stopped half way, and no transaction could begin on the connection
    any more: it is given up then.
    """
    surrounded = in_transaction(using)
    try:
        yield
    finally:
        if not surrounded and _is_open(connections[using]):
            connections[using].close()
            del connections[using]  # and with it all that Django thinks of it


@contextmanager
def outside_transaction(using: str) -> Iterator[None]:
    """Run the block in autocommit mode, on a temporary connection if a transaction is open."""
    if not in_transaction(using):
        yield
        return
    own, temporary = connections[using], without_pool(using)
    temporary.settings_dict["AUTOCOMMIT"] = True
    try:
        connections[using] = temporary
        yield
    finally:
        connections[using] = own
        temporary.close()


def _is_open(connection: BaseDatabaseWrapper) -> bool:
    """Whether a transaction is, by Django's word or by the driver's: one may know it too late."""
    raw = connection.connection
    return in_transaction(connection.alias) or not getattr(raw, "autocommit", True)


def leave(connection: BaseDatabaseWrapper, depth: int) -> bool:
    """Undo and leave the blocks that are open inside the first `depth`; whether there was any.

    For those that were entered by hand: who forgot them cannot leave them, and no transaction could
    begin on the connection any more.
    """
    found = len(connection.atomic_blocks) > depth
    while len(connection.atomic_blocks) > depth:
        error = TransactionManagementError("nobody left this block")
        with suppress(DatabaseError):
            connection.atomic_blocks[-1].__exit__(type(error), error, None)
    return found


def drop_uncommitted(connection: BaseDatabaseWrapper) -> bool:
    """Close the connection if its autocommit was switched off; whether that undoes anything."""
    if connection.connection is None or connection.autocommit:
        return False
    if not connection.settings_dict["AUTOCOMMIT"]:  # there the project always commits by hand
        return False
    try:
        return _has_written(connection)
    finally:
        connection.close()


def _has_written(connection: BaseDatabaseWrapper) -> bool:
    """Whether its transaction has: one that only reads loses nothing."""
    if connection.vendor != "postgresql":
        return bool(getattr(connection.connection, "in_transaction", False))
    try:
        with connection.cursor() as cursor:
            cursor.execute("SELECT pg_current_xact_id_if_assigned() IS NOT NULL")
            return bool(cursor.fetchone()[0])
    except DatabaseError:  # it has failed, and somebody went on
        return True
