"""Brings together the locks and the transactions around a piece of code.

A lock's `with` statement, or the code from `acquire()` to `release()`, is a *scope* in the context
of its code, and so also in the threads and asyncio tasks that copy that context. Its guards attach
to each transaction that begins in the scope, and to those that are open when it begins or ends. A
generator takes the scopes of its `with` statements along to whichever context resumes it.

A worker's thread keeps its context, so a scope of `acquire()` also ends with its request or task.
Otherwise one forgotten grant would refuse the writes of all later ones.

Async code cannot see the transaction of its synchronous caller, which belongs to another thread.
The context therefore has a note of each open transaction too.
"""

import asyncio
from collections.abc import Awaitable, Callable, Hashable, Sequence
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import cache
from typing import Any, Protocol

from django.core.signals import request_finished, request_started
from django.db import connections

from coordination.connections import isolation_patches
from coordination.connections.django_db import atomic_blocks, patches, transaction_events
from coordination.runtime import anchors
from coordination.runtime.anchors import Anchor
from coordination.runtime.patches import python_patches


class Scope(Protocol):
    """The code that runs under one acquisition of a lock."""

    is_explicit: bool
    """Whether `acquire()` has begun it, instead of a `with` statement."""
    is_enforced: bool
    """False with `guard_commits=False`."""
    is_abandoned: bool
    """Whether it was cancelled or has timed out, so that its work may go on without the lock."""
    has_failed: bool
    """Whether it is async code that has ended with any exception."""
    first_lock: int
    """The hash of its first lock's name, by which a later `acquire()` finds it."""
    anchors: Sequence[Anchor]
    """The generators and exit stacks in which it has begun, innermost first."""

    @property
    def is_open(self) -> bool: ...

    def attach(self, connection: Any) -> None:
        """Guard the connection's transaction, unless the lock was released."""

    def refuse_if_released(self, connection: Any) -> None:
        """Keep the connection's transaction from committing if the lock was released."""

    def check_holders(self) -> None:
        """Ask the store whether the lock is still held, so that `require_held` knows."""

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


@dataclass(slots=True)
class _Call:
    """A `sync_to_async` call, as its thread sees it."""

    around: Sequence[Scope]
    """The scopes that were open when it began."""
    is_cancelled: bool = False


_scopes: ContextVar[tuple[Scope, ...]] = ContextVar("concord_lock_scopes", default=())
_transactions: ContextVar[tuple[OpenTransaction, ...]] = ContextVar(
    "concord_open_transactions", default=()
)
_calls: ContextVar[tuple[_Call, ...]] = ContextVar("concord_calls_in_scopes", default=())
_anchored: dict[Anchor, tuple[Scope, ...]] = {}
_before_work: ContextVar[tuple[tuple[Scope, ...], ...]] = ContextVar(
    "concord_scopes_before_work", default=()
)
"""The scopes around each running request or task, innermost last."""
_PRUNE_EVERY = 64


# Scopes


def enter(scope: Scope) -> None:
    """Put the current code into a scope."""
    patches.before_each_statement(_attach_if_manual)
    _scopes.set((*_pruned(_without(scope)), scope))
    if scope.is_explicit:  # which may outlive the frame that an anchor names
        _watch_requests()
        return
    _remove_anchors(scope)
    scope.anchors = anchors.current()
    for anchor in scope.anchors:
        _anchored[anchor] = (*_anchored.get(anchor, ()), scope)


def leave(scope: Scope) -> None:
    """Undo `enter`. The copies of the context stay in the scope."""
    _scopes.set(_without(scope))
    _remove_anchors(scope)


def explicit(first_lock: int) -> list[Scope]:
    """Return the context's scopes of `acquire()` calls that have this `first_lock`."""
    return [each for each in _scopes.get() if each.first_lock == first_lock and each.is_explicit]


def has_gathered_task(scope: Scope) -> bool:
    """Return whether a task of the scope is still running that was passed to `gather()`.

    When one of its tasks fails, `gather()` raises at once and cancels none of the others.
    """
    if asyncio._get_running_loop() is None:
        return False
    others = asyncio.all_tasks() - {asyncio.current_task()}
    in_scope = (task for task in others if scope in task.get_context().get(_scopes, ()))
    return any(map(python_patches.is_gathered, in_scope))


def begin_work(**_: Any) -> None:
    """Note that a request or task begins."""
    _before_work.set((*_before_work.get(), _scopes.get()))


def end_work(**_: Any) -> None:
    """Leave the scopes of the `acquire()` calls of the request or task that ends."""
    *outer, before = _before_work.get() or [()]
    _before_work.set(tuple(outer))
    leave_acquired(keep=before)


def leave_acquired(*, keep: Sequence[Scope] = ()) -> None:
    """Leave the scopes of `acquire()` calls."""
    if scopes := _scopes.get():
        kept = set(keep)
        _scopes.set(tuple(each for each in scopes if not each.is_explicit or each in kept))


@cache
def _watch_requests() -> None:
    request_started.connect(begin_work, dispatch_uid=__name__)
    request_finished.connect(end_work, dispatch_uid=__name__)


def current() -> tuple[Scope, ...]:
    """Return the scopes around the current code, outermost first. Some may have ended."""
    scopes = _scopes.get()
    if not _anchored:
        return scopes
    return tuple(dict.fromkeys([*scopes, *reversed(anchored())]))


def anchored() -> list[Scope]:
    """Return the scopes of the generators and exit stacks that have called, innermost first."""
    found: list[Scope] = []
    for anchor in anchors.current() if _anchored else ():
        scopes = _anchored.get(anchor, ())[::-1]
        found += [each for each in scopes if anchor in each.anchors[:1]]
        found += scopes  # also those of the generators that it has started
    return list(dict.fromkeys(found))


def is_under_lock() -> bool:
    """Return whether the current code holds a lock."""
    return any(scope.is_open for scope in current())


def may_be_guarded() -> bool:
    """Return False if the current code is certainly in no scope. This is fast."""
    return bool(_scopes.get() or _anchored)


def is_guarded() -> bool:
    """Return whether a lock has a say in the commits of the current code."""
    return any(each.is_enforced and (each.is_open or _is_abandoned(each)) for each in current())


def attach(connection: Any) -> None:
    """Attach the guards of the current scopes to the connection's open transaction."""
    for scope in current():
        if scope.is_open or _is_abandoned(scope):  # a background task may outlive the others
            scope.attach(connection)
        if _is_abandoned(scope):  # which another thread may have just caused
            scope.refuse_if_released(connection)


def require_held(*, may_have_lapsed: bool, asks_store: bool = False) -> None:
    """Raise CommitRefused if a lock around the current code is known to be lost.

    With `may_have_lapsed`, a lease that has merely run out is left to the commit.
    """
    for scope in current():
        if scope.is_open or _is_abandoned(scope):
            if asks_store:
                scope.check_holders()
            scope.require_held(may_have_lapsed=may_have_lapsed)


def install() -> None:
    """Apply the patches that must be in effect before the first lock."""
    patches.around_commit_hooks(transaction_events.run_hooks)
    patches.around_sync_to_async(_call_in_thread)
    isolation_patches.after_each_test(leave_acquired)


async def _call_in_thread(call: Callable[[], Awaitable[Any]]) -> Any:
    """Await a `sync_to_async` call. Notice if it is cancelled, or leaves a transaction open."""
    scopes = current()
    adopted = scopes[len(_scopes.get()) :]  # from generators, which the thread cannot see
    transactions = _transactions.get()
    outer = _calls.get()
    this = _Call([scope for scope in scopes if scope.is_open])
    if scopes:
        _scopes.set(scopes)
        _calls.set((*outer, this))
    try:
        result = await call()
    except asyncio.CancelledError:
        # The thread runs on, and asgiref has copied its half-done changes into this context.
        this.is_cancelled = True
        _scopes.set(scopes)
        _transactions.set(transactions)
        raise
    finally:
        if scopes:
            _calls.set(outer)
        if adopted:
            _scopes.set(tuple(each for each in _scopes.get() if each not in adopted))
    for each in _transactions.get():
        each.has_async_owner |= each not in transactions
    return result


def _is_abandoned(scope: Scope) -> bool:
    """Return whether the current code is work of the scope for which nothing waits any more."""
    calls = [call for call in _calls.get() if scope in call.around]
    return scope.is_abandoned or any(call.is_cancelled or scope.has_failed for call in calls)


def _pruned(scopes: Sequence[Scope]) -> Sequence[Scope]:
    """Drop the scopes that had ended before an asyncio task began the current code.

    If such code takes a lock of its own, then the task has a life of its own too.
    """
    calls = _calls.get()
    # The examination of each scope would make acquiring thousands of locks quadratic.
    if len(scopes) > _PRUNE_EVERY and len(scopes) % _PRUNE_EVERY:
        return scopes
    if not calls and asyncio._get_running_loop() is None:
        return [each for each in scopes if each.is_open or _is_abandoned(each)]
    return [each for each in scopes if each.is_open or any(each in call.around for call in calls)]


def _remove_anchors(scope: Scope) -> None:
    for anchor in scope.anchors:
        if others := tuple(each for each in _anchored.get(anchor, ()) if each is not scope):
            _anchored[anchor] = others
        else:
            _anchored.pop(anchor, None)
    scope.anchors = ()


def _without(scope: Scope) -> tuple[Scope, ...]:
    others = list(_scopes.get())
    if scope in others:  # faster than a comprehension, for thousands of locks
        others.remove(scope)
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
    if may_be_guarded() and _is_manual(connection):
        attach(connection)
