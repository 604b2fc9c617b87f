"""Gives `acquire()` and `release()` the rules of a `with` statement. Implements `GrantReleaser`."""

import sys
import weakref
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any

from coordination.connections.django_db import guard_scopes
from coordination.exceptions import CoordinationError
from coordination.locks.client import reuse
from coordination.locks.client.grant import Grant
from coordination.locks.client.holds import STATEMENT, Hold
from coordination.locks.client.lease_renewal import lease_renewer
from coordination.locks.client.scopes import LockScope, certain_loss, keep_until_commit


def guard_acquired(grants: Sequence[Grant], *, is_enforced: bool) -> None:
    """Guard the caller's transactions until it releases the grants."""
    LockScope(is_enforced=is_enforced, is_explicit=True).begin(grants)


def aacquire[G](
    acquire: Callable[[], Awaitable[G | None]],
    grants_of: Callable[[G], Sequence[Grant]],
    *,
    is_enforced: bool,
) -> Coroutine[Any, Any, G | None]:
    """Return a coroutine that awaits `acquire()`, and then guards this function's caller.

    The scope begins here, because `gather()` or `shield()` runs the coroutine in another context.
    """
    scope = LockScope(is_enforced=is_enforced, is_explicit=True)

    async def acquire_and_guard() -> G | None:
        try:
            acquired = await acquire()
            if acquired is not None:
                await _begin(scope, grants_of(acquired))
            return acquired
        finally:
            scope.acquiring = None

    coroutine = acquire_and_guard()
    scope.acquiring = weakref.ref(coroutine)
    guard_scopes.enter(scope)
    return coroutine


async def _begin(scope: LockScope, grants: Sequence[Grant]) -> None:
    scope.begin(grants)
    if reuse.is_in_transaction():
        try:
            await reuse.run_in_transaction(scope.join_transactions)
        except BaseException:
            for grant in reversed(grants):
                with suppress(CoordinationError):
                    await grant.arelease()
            raise


def release(grant: Grant) -> None:
    """Do what `Grant.release()` says."""
    _require_unreleased(grant)
    if not grant.acquisition.is_given_up:
        hold = Hold.of(grant)
        is_in_transaction = _attach_before_release(grant)
        stop_guarding(grant)
        if not _finish(grant, hold, is_in_transaction=is_in_transaction):
            _require_held(grant)
            return
    grant.release_in_store()


async def agive_up(grants: Sequence[Grant]) -> list[Grant]:
    """End the use of these grants by async code. Return those that the caller must now release.

    Raises NotOwner if a grant that a transaction keeps is lost, and none has to be released.
    """
    for grant in grants:
        _require_unreleased(grant)
    retried = [grant for grant in grants if grant.acquisition.is_given_up]
    holds = {grant: Hold.of(grant) for grant in grants if grant not in retried}
    is_in_transaction = reuse.is_in_transaction()
    kind = sys.exc_info()[0]  # in a `finally` clause, this is what has ended the work
    try:
        if is_in_transaction and not all(map(_has_joined, holds)):
            await reuse.run_in_transaction(lambda: _attach_each(holds))
    except BaseException:
        for grant in _finish_each(holds, kind, is_in_transaction=is_in_transaction):
            lease_renewer.release_later(grant.stored)
        raise
    ended = [*retried, *_finish_each(holds, kind, is_in_transaction=is_in_transaction)]
    for grant in () if ended else grants:
        _require_held(grant)
    return ended


def stop_guarding(grant: Grant) -> None:
    """Attach the grant to no further transaction of the code that has acquired it."""
    if grant.acquisition.scope is not None:
        grant.acquisition.scope.remove([grant], None)


def _has_joined(grant: Grant) -> bool:
    scope = grant.acquisition.scope
    return scope in guard_scopes.current() and scope.is_in_transaction


def _attach_each(grants: Iterable[Grant]) -> None:
    for grant in grants:
        _attach_before_release(grant)


def _attach_before_release(grant: Grant) -> bool:
    """Attach a grant to this thread's transactions, and return whether there is one.

    The thread need not be the one that has acquired the grant.
    """
    connections = guard_scopes.open_transactions()
    scope = grant.acquisition.scope
    is_enforced = scope is not None and scope.is_enforced
    keep_until_commit(Hold.of(grant), connections, is_enforced=is_enforced)
    return bool(connections)


def _finish_each(
    holds: Mapping[Grant, Hold], kind: type[BaseException] | None, *, is_in_transaction: bool
) -> list[Grant]:
    for scope in {grant.acquisition.scope for grant in holds} - {None}:
        scope.remove(list(holds), kind)
    return [
        grant
        for grant, hold in holds.items()
        if _finish(grant, hold, is_in_transaction=is_in_transaction)
    ]


def _finish(grant: Grant, hold: Hold, *, is_in_transaction: bool) -> bool:
    """End an acquisition with `release()`. Return whether nothing else keeps the grant."""
    hold.was_given_up = True
    is_last = hold.finish(STATEMENT) or not hold.is_wanted
    grant.acquisition.has_ended = not is_last
    grant.acquisition.is_given_up = True
    if not is_last and not is_in_transaction:
        grant.use.is_left_behind = True
    return is_last


def _require_unreleased(grant: Grant) -> None:
    if grant.released:
        raise grant.not_owner_error("was already released")


def _require_held(grant: Grant) -> None:
    if reason := certain_loss(Hold.of(grant)):
        raise grant.not_owner_error(f"is no longer held: {reason}")
