"""Routes Django's `atomic()` to a block: inside one, or on a database of ATOMIC_DATABASES."""

import sys
from functools import cache
from types import TracebackType
from typing import TYPE_CHECKING, Any

from django.db import DEFAULT_DB_ALIAS, connections

from coordination import conf
from coordination.connections.django_db import commit_guards, patches, transaction_events
from coordination.connections.django_db.own_atomic import OwnAtomic
from coordination.connections.django_db.patches import AtomicMethods
from coordination.transactions.block import listed_databases

if TYPE_CHECKING:
    from coordination.transactions.block.open_block import OpenBlock


@cache
def install() -> None:
    """Wrap `Atomic`. The other patches wait until the project has the setting."""
    patches.wrap_atomic(_enter, _exit)
    listed_databases.apply_settings()
    conf.when_changed(listed_databases.apply_settings)


def _enter(inner: AtomicMethods, atomic: Any) -> None:
    connection = connections[atomic.using or DEFAULT_DB_ALIAS]
    block: Any = transaction_events.group_of(connection)
    if block is not None:
        block.enter_atomic(atomic, connection, inner)
        return
    is_plain = atomic._from_testcase or isinstance(atomic, OwnAtomic)
    listed = [] if is_plain else listed_databases.connections_with(connection)
    if listed:
        block = _block_class()(origin=sys._getframe(2))
        block.begin_atomic(atomic, listed, inner)
    else:
        inner.enter(atomic)


def _exit(
    inner: AtomicMethods,
    atomic: Any,
    kind: type[BaseException] | None,
    error: BaseException | None,
    trace: TracebackType | None,
) -> None:
    connection = connections[atomic.using or DEFAULT_DB_ALIAS]
    block: Any = transaction_events.group_of(connection)
    if block is None:
        if commit_guards.of_context():
            _exit_under_lock(inner, atomic, connection, kind, error, trace)
        else:
            inner.exit(atomic, kind, error, trace)
        return
    if kind is not None and not isinstance(error, BaseException):
        error = Exception(kind)  # Django reads only the class, so some callers pass no instance
    block.exit_atomic(atomic, connection, inner, error)


def _exit_under_lock(inner: AtomicMethods, atomic: Any, connection: Any, *exception: Any) -> None:
    events = transaction_events.of(connection)  # whose hook applies the guards
    try:
        if isinstance(atomic, OwnAtomic):  # the record of a failure must be saved
            events.next_guards = transaction_events.guards_among(events.end_callbacks)
        inner.exit(atomic, *exception)
    finally:
        events.next_guards = None


@cache
def _block_class() -> "type[OpenBlock]":
    # A project without blocks does not load the commit engine.
    from coordination.transactions.block.open_block import OpenBlock

    return OpenBlock
