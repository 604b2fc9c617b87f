"""Brings together the locks and the transactions around a piece of code.

A lock's `with` statement is a *scope* in the context of its code, and so also in the threads and
asyncio tasks that copy that context. Its guards attach to each transaction that begins in the
scope, and to those that are open when it begins or ends.

Async code cannot see the transaction of its synchronous caller, which belongs to another thread.
The context therefore has a note of each open transaction too.
"""

from asyncio import CancelledError
from collections.abc import Awaitable, Callable, Hashable
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, Protocol

from django.db import connections

from coordination.connections.django_db import atomic_blocks, patches, transaction_events


class Scope(Protocol):
    """One `with` statement of a lock."""

    is_abandoned: bool
    """Whether it was cancelled or has timed out, so that its work may go on without the lock."""

    @property
    def is_open(self) -> bool: ...

    def attach(self, connection: Any) -> None:
        """Guard the connection's transaction, unless the lock was released."""

    def refuse_if_released(self, connection: Any) -> None:
        """Keep the connection's transaction from committing if the lock was released."""

    def require_held(self, *, may_have_lapsed: bool) -> None:
        """Raise CommitRefused if the lock is known to be lost."""


@dataclass(slots=True, eq=False)
class OpenTransaction:
    """The note of an outermost `atomic()`, which the code of other threads may read."""

    owner_id: int
    is_open: bool = True
    has_async_owner: bool = False
    """Whether a `sync_to_async` call has begun the transaction, and left it open."""
    shared: dict[Hashable, Any] = field(default_factory=dict)
    """State for the asyncio tasks that run inside the transaction."""


_scopes: ContextVar[tuple[Scope, ...]] = ContextVar("concord_lock_scopes", default=())
_transactions: ContextVar[tuple[OpenTransaction, ...]] = ContextVar(
    "concord_open_transactions", default=()
)
_abandoned_by_caller: ContextVar[list[Scope] | None] = ContextVar(
    "concord_abandoned_scopes", default=None
)
"""In the thread of a `sync_to_async` call that was cancelled, the scopes around that call."""


# Scopes


def enter(scope: Scope) -> None:
    """Put the current context into a scope."""
    patches.before_each_statement(_attach_if_manual)
    _scopes.set((*_without(scope), scope))


def leave(scope: Scope) -> None:
    """Undo `enter`. The copies of the context stay in the scope."""
    _scopes.set(_without(scope))


def current() -> tuple[Scope, ...]:
    """Return the scopes of the context, outermost first. Some may have ended."""
    return _scopes.get()


def is_under_lock() -> bool:
    """Return whether a lock's `with` statement is open around the current code."""
    return any(scope.is_open for scope in _scopes.get())


def attach(connection: Any) -> None:
    """Attach the guards of the current scopes to the connection's open transaction."""
    for scope in _scopes.get():
        if scope.is_open or _is_abandoned(scope):  # a background task may outlive the others
            scope.attach(connection)
        if _is_abandoned(scope):  # which another thread may have just caused
            scope.refuse_if_released(connection)


def require_held(*, may_have_lapsed: bool) -> None:
    """Raise CommitRefused if a lock around the current code is known to be lost.

    With `may_have_lapsed`, a lease that has merely run out is left to the commit.
    """
    for scope in _scopes.get():
        if scope.is_open or _is_abandoned(scope):
            scope.require_held(may_have_lapsed=may_have_lapsed)


def install() -> None:
    """Apply the patches that must be in effect before the first lock."""
    patches.around_commit_hooks(transaction_events.run_hooks)
    patches.around_sync_to_async(_call_in_thread)


async def _call_in_thread(call: Callable[[], Awaitable[Any]]) -> Any:
    """Await a `sync_to_async` call. Notice if it is cancelled, or leaves a transaction open."""
    scopes = _scopes.get()
    transactions = _transactions.get()
    around = [scope for scope in scopes if scope.is_open]
    abandoned: list[Scope] = []
    outer = _abandoned_by_caller.get()
    if around:
        _abandoned_by_caller.set(abandoned)
    try:
        result = await call()
    except CancelledError:
        # The thread runs on, and asgiref has copied its half-done changes into this context.
        abandoned += around
        _scopes.set(scopes)
        _transactions.set(transactions)
        raise
    finally:
        if around:
            _abandoned_by_caller.set(outer)
    for each in _transactions.get():
        each.has_async_owner |= each not in transactions
    return result


def _is_abandoned(scope: Scope) -> bool:
    return scope.is_abandoned or scope in (_abandoned_by_caller.get() or ())


def _without(scope: Scope) -> tuple[Scope, ...]:
    others = [other for other in _scopes.get() if other is not scope]
    while others and not others[-1].is_open and not _is_abandoned(others[-1]):
        others.pop()  # it has ended in the context from which this one was copied
    return tuple(others)


# Transactions


def begin_transaction(owner: object) -> None:
    """Note a transaction that has just begun. `owner` is its connection or its block."""
    still_open = [each for each in _transactions.get() if each.is_open]
    _transactions.set((*still_open, OpenTransaction(id(owner))))


def end_transaction(owner: object) -> None:
    """Note that the transaction of `begin_transaction` is ending."""
    for each in _transactions.get():
        if each.owner_id == id(owner):
            each.is_open = False


def enclosing_transaction() -> OpenTransaction | None:
    """Return the note of the outermost transaction that is open around the current code."""
    return next((each for each in _transactions.get() if each.is_open), None)


def open_transactions() -> list[Any]:
    """Return this thread's connections that have a transaction, apart from a `TestCase`'s."""
    # Only initialized connections: the driver of an unused alias may not be installed.
    return [each for each in connections.all(initialized_only=True) if _has_transaction(each)]


def _has_transaction(connection: Any) -> bool:
    if patches.trapped_alias(connection) is not None:  # a follower, which need not wake for this
        return False
    if connection.in_atomic_block:
        return transaction_events.has_open_block(connection)
    return _is_manual(connection) and _has_begun(connection)


def _has_begun(connection: Any) -> bool:
    if connection.vendor == "postgresql":
        return atomic_blocks.has_begun(connection)
    return bool(getattr(connection.connection, "in_transaction", True))


def _is_manual(connection: Any) -> bool:
    """Return whether the project has switched autocommit off, and so calls `commit()` itself."""
    if connection.autocommit or connection.in_atomic_block or connection.connection is None:
        return False
    # `atomic()` looks the same while it begins lazily, and while it commits.
    state = patches.state_of(connection)
    return state.lazy is None and not transaction_events.of(connection).is_committing


def _attach_if_manual(connection: Any, _sql: object) -> None:
    # With autocommit off, the first statement begins a transaction.
    if _scopes.get() and _is_manual(connection):
        attach(connection)
