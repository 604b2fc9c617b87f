"""Routes Django's `atomic()` to a block: inside one, or on a database of ATOMIC_DATABASES."""

from __future__ import annotations

import sys
from functools import cache
from types import TracebackType
from typing import TYPE_CHECKING, Any

from django.db import DEFAULT_DB_ALIAS, connections

from coordination import conf
from coordination.connections.django_db import (
    commit_guards,
    guard_scopes,
    patches,
    stray_writes,
    testcase,
    transaction_events,
)
from coordination.connections.django_db.own_atomic import OwnAtomic
from coordination.connections.django_db.patches import AtomicMethods
from coordination.transactions.block import listed_databases

if TYPE_CHECKING:
    from coordination.transactions.block.open_block import OpenBlock


@cache
def install() -> None:
    """Wrap `Atomic`. The other patches wait until the project has the setting."""
    patches.wrap_atomic(_enter, _exit)
    guard_scopes.install()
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
    elif atomic._from_testcase or not _is_outside_transaction(connection):
        inner.enter(atomic)
    else:
        _begin_transaction(inner, atomic, connection)
    if atomic.durable:
        stray_writes.begin_durable(connection)


def _begin_transaction(inner: AtomicMethods, atomic: Any, connection: Any) -> None:
    inner.enter(atomic)
    try:
        guard_scopes.begin_transaction(connection)
        if not isinstance(atomic, OwnAtomic):  # the record of a failure must be saved
            guard_scopes.attach(connection)
    except BaseException as error:  # from a signal handler
        _exit(inner, atomic, type(error), error, error.__traceback__)
        raise


def _is_outside_transaction(connection: Any) -> bool:
    return not connection.in_atomic_block or testcase.wraps_directly(connection)


def _exit(
    inner: AtomicMethods,
    atomic: Any,
    kind: type[BaseException] | None,
    error: BaseException | None,
    trace: TracebackType | None,
) -> None:
    connection = connections[atomic.using or DEFAULT_DB_ALIAS]
    if atomic.durable and stray_writes.current():
        with stray_writes.ending_durable(connection):
            _exit(inner, atomic, kind, error, trace)
        return
    block: Any = transaction_events.group_of(connection)
    if block is None:
        blocks: list[Any] = connection.atomic_blocks
        if len(blocks) == 1:
            guard_scopes.end_transaction(connection)
        elif len(blocks) > 1 and blocks[-2]._from_testcase and not atomic._from_testcase:
            _exit_in_test_case(inner, atomic, connection, kind, error, trace)
            return
        inner.exit(atomic, kind, error, trace)
        return
    if kind is not None and not isinstance(error, BaseException):
        error = Exception(kind)  # Django reads only the class, so some callers pass no instance
    block.exit_atomic(atomic, connection, inner, error)


def _exit_in_test_case(inner: AtomicMethods, atomic: Any, connection: Any, *exception: Any) -> None:
    """Leave the `atomic()` that would commit if no `TestCase` were around it."""
    guard_scopes.end_transaction(connection)
    try:
        if exception[0] is None and not connection.needs_rollback:
            commit_guards.rehearse(connection)
    except BaseException as error:
        inner.exit(atomic, type(error), error, error.__traceback__)
        raise
    else:
        inner.exit(atomic, *exception)
    finally:
        transaction_events.end_in_test_case(connection)


@cache
def _block_class() -> type[OpenBlock]:
    # A project without blocks does not load the commit engine.
    from coordination.transactions.block.open_block import OpenBlock

    return OpenBlock
