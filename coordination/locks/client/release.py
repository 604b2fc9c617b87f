"""Releases a lock at the end of a `with` block, or after the surrounding transactions finish.

The next holder must see this holder's writes, so inside `atomic()` the release is delayed until
every open transaction has finished.

While the release is delayed, the same thread may enter the lock again. Otherwise the thread would
deadlock with itself.
"""

import logging
import threading
import weakref
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from django.db.backends.base.base import BaseDatabaseWrapper

from coordination import runtime
from coordination.connections.django_db import transaction_events
from coordination.connections.django_db.transaction_events import EndCallback, on_transaction_end
from coordination.exceptions import (
    CoordinationError,
    LockLost,
    NotOwner,
    OutcomeUnknown,
    StoreUnavailable,
)
from coordination.locks.client import thread_pool
from coordination.locks.client.grant import Grant
from coordination.locks.client.lease_renewal import lease_renewer
from coordination.locks.client.options import LockOptions
from coordination.locks.core.types import LockMode, LockRequest, Resource
from coordination.locks.stores.protocol import LockStore
from coordination.runtime import clock, deadlines

logger = logging.getLogger(__name__)


def release_after_commit(grant: Grant, *, did_work: bool = True) -> None:
    """Release the grant now, or after this thread's open transactions finish.

    Pass `did_work=False` if nothing was done under the lock. The release is then immediate, unless
    an earlier `with` block used the same grant in a transaction that is still open.

    Raises LockLost if the grant is released now and the lock was lost. A delayed release raises
    nothing, because the commit checks the lock itself; see `lock_guard`.
    """
    open_blocks = transaction_events.with_open_blocks() if did_work else []
    pending = _pending_releases.by_key.get(_release_key(grant))
    if pending is None or pending.grant is not grant:
        if not open_blocks:
            release_grant(grant)
            return
        pending = _pending_releases.by_key[_release_key(grant)] = _PendingRelease(grant)
    pending.wait_for(open_blocks)
    if pending.finish(WITH_BLOCK):
        release_grant(grant)


def reenter(
    store: LockStore, resource: Resource, options: LockOptions, *, is_block: bool
) -> Grant | None:
    """Return this thread's grant of the lock for reuse, if its release is waiting for a commit.

    This lets a thread enter the same lock twice in one transaction without waiting for itself.
    An exclusive grant also serves a shared request. Return None if there is no such grant.

    The grant is extended to last as long as a new grant would. Raises StoreUnavailable or
    OutcomeUnknown if that extension fails.
    """
    by_key = _pending_releases.by_key
    pending = by_key.get((store, resource, options.mode, options.limit))
    if options.mode is LockMode.SHARED and (pending is None or not pending.can_enter()):
        pending = by_key.get((store, resource, LockMode.EXCLUSIVE, options.limit))
    if pending is None or not pending.can_enter():
        return None
    grant = pending.grant
    try:
        pending.enter()
        grant.extend_for_reentry(
            ttl_ms=options.ttl_ms,
            max_hold_ms=options.max_hold_ms,
            renewals=lease_renewer if options.renew else None,
        )
        return grant if is_block else _BorrowedGrant(pending)
    except BaseException as error:
        if pending.finish(WITH_BLOCK):
            lease_renewer.release_later(grant)
        if isinstance(error, LockLost):
            return None
        raise


def upgradable(store: LockStore, request: LockRequest) -> "_PendingRelease | None":
    """Return this thread's delayed release of a shared grant, if `request` would wait for it."""
    if request.mode is not LockMode.EXCLUSIVE:
        return None
    pending = _pending_releases.by_key.get((store, request.resource, LockMode.SHARED, 1))
    return pending if pending is not None and pending.can_enter() else None


def release_grant(grant: Grant) -> None:
    """Release the grant, unless it is already released. Raises LockLost if the lock was lost.

    If the store does not respond, the lease renewal thread retries the release and no error is
    raised, because the work under the lock succeeded. That thread also takes over if the store's
    connection is in use, which can happen when the garbage collector closes an unfinished generator
    that holds a lock.
    """
    if grant.released:
        return
    reason = grant.lost
    try:
        grant.release()
    except NotOwner as error:
        reason = reason or str(error)
    except (StoreUnavailable, OutcomeUnknown) as error:
        if reason is None or grant._needs_release:
            _release_in_background(grant, error)
    if reason is not None:
        raise LockLost(
            f"{grant.resource} was lost before the end of the `with` block: {reason}.",
            name=grant.name,
            store=grant.store,
            reason=reason,
        )


def release_each(
    grants: Sequence[Grant], release: Callable[[Grant], None], *, deadline_ms: int | None = None
) -> None:
    """Pass each grant to `release` in reverse order, then raise the first error, if any.

    An unresponsive store gets `deadline_ms`, or its own deadline, only once for all its grants.
    """
    first_error: CoordinationError | None = None
    until: dict[str, float] = {}
    for grant in reversed(grants):
        limit_s = (deadline_ms or grant._store.deadline_ms) / 1000
        at = until.setdefault(grant.store, clock.monotonic() + limit_s)
        try:
            deadlines.run(partial(release, grant), until=at)
        except CoordinationError as error:
            first_error = first_error or error
        if grant.released:
            del until[grant.store]
    if first_error is not None:
        raise first_error


def release_unused(grants: Sequence[Grant], *, deadline_ms: int | None = None) -> None:
    """Release grants that never reached the caller. A lost lock needs no release."""
    with suppress(CoordinationError):
        release_each(grants, partial(release_after_commit, did_work=False), deadline_ms=deadline_ms)


async def arelease_grants(grants: Sequence[Grant], *, deadline_ms: int | None = None) -> None:
    """Async version of `release_grant()` for several grants. A cancellation does not stop it."""
    release = partial(release_each, grants, release_grant, deadline_ms=deadline_ms)
    try:
        await thread_pool.in_thread(release, store=grants[0]._store, is_cleanup=True)
    except OutcomeUnknown as busy:  # no thread of the pool was free in time
        for grant in grants:
            _release_in_background(grant, busy)


def _release_in_background(grant: Grant, error: CoordinationError) -> None:
    """Have the renewal thread release the grant as soon as the store responds."""
    logger.warning("Could not release %r; will retry in the background: %s", grant, error)
    lease_renewer.release_later(grant)


WITH_BLOCK: Final = object()
"""A marker for the lock's own `with` block in the set of things that delay a release.

The other members of that set are open database transactions.
"""


class _PendingRelease:
    """A delayed release: a grant, and the `with` block and transactions that must finish first."""

    def __init__(self, grant: Grant) -> None:
        self.grant = grant
        self._open: set[object] = {WITH_BLOCK}
        self.callbacks: weakref.WeakSet[EndCallback] = weakref.WeakSet()

    def can_enter(self) -> bool:
        """Return whether the grant is still held, and no `with` block is using it."""
        if any(callback.has_left_thread for callback in self.callbacks):
            return False  # the thread's new work would not see the writes made under the lock
        is_held = not self.grant.released and self.grant.lost is None
        return is_held and bool(self._open) and WITH_BLOCK not in self._open

    def enter(self) -> None:
        """Reuse the grant in a new `with` block, and delay its release until that block ends."""
        self._open.add(WITH_BLOCK)

    def replace_grant(self, exclusive: Grant) -> None:
        """Keep an upgraded grant as long as the shared one, and enter it."""
        self.grant._successor = exclusive
        del _pending_releases.by_key[_release_key(self.grant)]
        self.grant = exclusive
        _pending_releases.by_key[_release_key(exclusive)] = self
        self.enter()

    def wait_for(self, used: Iterable[BaseDatabaseWrapper]) -> None:
        """Delay the release until the current transactions of these connections finish."""
        for connection in used:
            transaction = object()
            on_end = partial(self._on_transaction_end, transaction)
            self.callbacks.add(on_transaction_end(connection, on_end))
            self._open.add(transaction)

    def finish(self, blocker: object) -> bool:
        """Record that `blocker`, a `with` block or transaction that delays the release, has
        finished.

        Return True if no blocker is left, so that the lock can now be released.
        """
        self._open.discard(blocker)
        return not self._open

    def _on_transaction_end(self, transaction: object) -> None:
        if self.finish(transaction):
            try:
                release_grant(self.grant)
            except CoordinationError as error:
                # The commit cannot be undone, and the remaining on_commit callbacks must still run.
                logger.warning("Could not release %r after its transaction: %s", self.grant, error)


class _BorrowedGrant(Grant):
    """What `acquire()` returns for a lock that the transaction already holds until its end."""

    __slots__ = ("_is_returned", "_pending")

    def __init__(self, pending: _PendingRelease) -> None:
        self.__dict__ = pending.grant.__dict__
        self._pending = pending
        self._is_returned = False

    @property
    def released(self) -> bool:
        """Whether this acquisition was released. The transaction may still hold the lock."""
        return self._released or self._is_returned

    def _give_up(self) -> None:
        """Leave the grant to the transaction, which still needs it."""

    def _release(self, *, deadline_ms: int | None = None) -> None:
        if self._is_returned:
            raise self._not_owner_error("was already released")
        if self._pending.finish(WITH_BLOCK):
            self._pending.grant._release(deadline_ms=deadline_ms)
        self._is_returned = True


class _ThreadReleases:
    """The lock releases that are delayed until a database transaction finishes.

    They are stored per thread, as Django's transactions are.
    """

    def __init__(self) -> None:
        self._local = threading.local()
        runtime.register(after_patch=self._make_greenlet_local)

    def _make_greenlet_local(self) -> None:
        by_key, self._local = self.by_key, threading.local()
        self._local.by_key = by_key

    @property
    def by_key(self) -> "weakref.WeakValueDictionary[_ReleaseKey, _PendingRelease]":
        try:
            return self._local.by_key  # type: ignore[no-any-return]
        except AttributeError:
            # Weak values: once nothing refers to a pending release, the lock has been released.
            self._local.by_key = weakref.WeakValueDictionary()
            return self.by_key


_ReleaseKey = tuple[LockStore, Resource, LockMode, int]

_pending_releases = _ThreadReleases()


def delayed_releases() -> set[EndCallback]:
    """Return the callbacks with which this thread's open transactions will release their locks."""
    pending = _pending_releases.by_key.values()
    return {callback for release in pending for callback in release.callbacks}


def _release_key(grant: Grant) -> _ReleaseKey:
    request = grant.request
    return grant._store, request.resource, request.mode, request.limit
