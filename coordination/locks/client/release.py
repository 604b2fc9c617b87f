"""Releases a lock at the end of a `with` block, or after the surrounding transactions finish.

The next holder must see this holder's writes, so inside `atomic()` the release is delayed until
every open transaction has finished. A commit is detected with an `on_commit` callback. Django has
no rollback hook, so a rollback is detected when Django discards that callback.

While the release is delayed, the same thread may enter the lock again. Otherwise the thread would
deadlock with itself.
"""

import logging
import threading
import weakref
from collections.abc import Iterable
from functools import partial
from typing import Final

from django.db import connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper

from coordination import runtime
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
from coordination.locks.core.types import LockMode, Resource
from coordination.locks.stores.protocol import LockStore

logger = logging.getLogger(__name__)


def release_after_commit(grant: Grant, *, did_work: bool = True) -> None:
    """Release the grant now, or after this thread's open transactions finish.

    Pass `did_work=False` if nothing was done under the lock. The release is then immediate, unless
    an earlier `with` block used the same grant in a transaction that is still open.

    Raises LockLost if the grant is released now and the lock was lost. A delayed release raises
    nothing: a loss noticed after the commit is logged and available as `grant.lost`.
    """
    # Check only initialized connections: the driver of an unused alias may not be installed.
    used = connections.all(initialized_only=True) if did_work else ()
    open_blocks = [connection.alias for connection in used if _has_open_block(connection)]
    pending = _pending_releases.by_key.get(_release_key(grant))
    if pending is None or pending.grant is not grant:
        if not open_blocks:
            release_grant(grant)
            return
        pending = _pending_releases.by_key[_release_key(grant)] = _PendingRelease(grant)
    pending.wait_for(open_blocks)
    if pending.finish(WITH_BLOCK):
        release_grant(grant)


def reenter(store: LockStore, resource: Resource, options: LockOptions) -> Grant | None:
    """Return this thread's grant of the lock for reuse, if its release is waiting for a commit.

    This lets a thread enter the same lock twice in one transaction without waiting for itself.
    Return None if there is no such grant.

    The grant is extended to last as long as a new grant would. Raises StoreUnavailable or
    OutcomeUnknown if that extension fails.
    """
    pending = _pending_releases.by_key.get((store, resource, options.mode, options.limit))
    if pending is None or not pending.enter():
        return None
    grant = pending.grant
    try:
        grant.extend_for_reentry(
            ttl_ms=options.ttl_ms,
            max_hold_ms=options.max_hold_ms,
            renewals=lease_renewer if options.renew else None,
        )
    except BaseException as error:
        if pending.finish(WITH_BLOCK):
            lease_renewer.release_later(grant)
        if isinstance(error, LockLost):
            return None
        raise
    return grant


def _has_open_block(connection: BaseDatabaseWrapper) -> bool:
    """Return whether an `atomic()` block is open, ignoring those that Django's `TestCase` opens."""
    return any(not getattr(block, "_from_testcase", False) for block in connection.atomic_blocks)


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
        if reason is None:
            _release_in_background(grant, error)
            return
    if reason is not None:
        raise LockLost(
            f"{grant.resource} was lost before the end of the `with` block: {reason}.",
            name=grant.name,
            store=grant.store,
            reason=reason,
        )


async def arelease_grant(grant: Grant) -> None:
    """Async version of `release_grant()`."""
    try:
        await thread_pool.in_thread(partial(release_grant, grant), store=grant._store)
    except (StoreUnavailable, OutcomeUnknown) as busy:  # no thread of the pool was free in time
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
        # Reentrant, because the garbage collector can run a finalizer in the middle of `finish()`.
        self._mutex = runtime.reentrant_mutex()
        self._open: set[object] = {WITH_BLOCK}

    def enter(self) -> bool:
        """Reuse the grant in a new `with` block, and delay its release until that block ends.

        Return False, and do nothing, if the grant has ended or another block is using it.
        """
        if self.grant.released or self.grant.lost is not None:
            return False
        with self._mutex:
            if not self._open or WITH_BLOCK in self._open:
                return False
            self._open.add(WITH_BLOCK)
            return True

    def wait_for(self, aliases: Iterable[str]) -> None:
        """Delay the release until the current transactions of these database aliases finish."""
        for alias in aliases:
            hook = _CommitHook(self)
            with self._mutex:
                self._open.add(hook.transaction)
            # Only Django refers to the hook, so a rollback triggers the finalizer. The finalizer
            # also keeps the grant alive.
            weakref.finalize(hook, self._on_hook_dropped, hook.transaction).atexit = False
            transaction.on_commit(hook, using=alias, robust=True)

    def on_commit(self, transaction: object) -> None:
        """Handle a commit, and release the lock if no other transaction or `with` block is open."""
        if self.finish(transaction):
            try:
                release_grant(self.grant)
            except CoordinationError as error:
                # The commit cannot be undone, and the remaining on_commit callbacks must still run.
                logger.warning("Could not release %r after the commit: %s", self.grant, error)

    def finish(self, blocker: object) -> bool:
        """Record that `blocker`, a `with` block or transaction that delays the release, has
        finished.

        Return True if it was the last blocker, so that the lock can now be released.
        """
        with self._mutex:
            was_open = blocker in self._open
            self._open.discard(blocker)
            return was_open and not self._open

    def _on_hook_dropped(self, transaction: object) -> None:
        # A finalizer can run anywhere, so it must not wait for the network.
        if self.finish(transaction):
            lease_renewer.release_later(self.grant)


class _CommitHook:
    """An `on_commit` callback that tells a delayed lock release that one database has committed."""

    def __init__(self, pending: _PendingRelease) -> None:
        self.transaction = object()
        """A marker for this hook's database transaction, which the pending release can store
        without keeping the hook itself alive.
        """
        self._pending = pending

    def __call__(self) -> None:
        self._pending.on_commit(self.transaction)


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


def _release_key(grant: Grant) -> _ReleaseKey:
    request = grant.request
    return grant._store, request.resource, request.mode, request.limit
