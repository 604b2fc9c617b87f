"""Giving a lock back when the database transactions that were open around it have ended.

Others must see the work before they have the lock, so it goes with the last commit. Django tells of
a commit, and of a rollback only by dropping what was to run after the commit. Until then the thread
that left the lock may enter it again: it would wait for itself.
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
from coordination.locks import asynchronous
from coordination.locks.grant import Grant
from coordination.locks.options import Options
from coordination.locks.renewal import process_renewals
from coordination.locks.store import LockStore
from coordination.locks.types import Mode, Resource

logger = logging.getLogger(__name__)


def leave(grant: Grant, *, worked: bool = True) -> None:
    """Give it back, now or after the transactions that are open in this thread.

    Where nothing was done under it (`worked`), only those are waited for that were before. Raises
    LockLost when it was lost meanwhile; once that is known only after a commit, it is logged and
    stands in `grant.lost`.
    """
    # Those that are in use alone: the driver of another may not even be installed.
    used = connections.all(initialized_only=True) if worked else ()
    open_blocks = [connection.alias for connection in used if _has_open_block(connection)]
    leaving = _left.by_kind.get(_kind(grant))
    if leaving is None or leaving.grant is not grant:
        if not open_blocks:
            give_back(grant)
            return
        leaving = _left.by_kind[_kind(grant)] = _Leaving(grant)
    leaving.wait_for(open_blocks)
    if leaving.ended(BLOCK):
        give_back(grant)


def enter_again(store: LockStore, resource: Resource, options: Options) -> Grant | None:
    """What this thread has left, and still has until its transactions end; None: nothing.

    It lasts as long as one that is granted now. Raises StoreUnavailable or OutcomeUnknown when the
    store had to be asked for that.
    """
    leaving = _left.by_kind.get((store, resource, options.mode, options.limit))
    if leaving is None or not leaving.enter():
        return None
    grant = leaving.grant
    try:
        grant.outlast(
            ttl_ms=options.ttl_ms,
            max_hold_ms=options.max_hold_ms,
            renewals=process_renewals if options.renew else None,
        )
    except BaseException as error:
        if leaving.ended(BLOCK):
            process_renewals.give_back(grant)
        if isinstance(error, LockLost):
            return None
        raise
    return grant


def _has_open_block(connection: BaseDatabaseWrapper) -> bool:
    """Not counting those of Django's `TestCase`, around what would be outside of any block."""
    return any(not getattr(block, "_from_testcase", False) for block in connection.atomic_blocks)


def give_back(grant: Grant) -> None:
    """Give it back, unless its owner has by himself. Raises LockLost when it was lost.

    Where the store does not answer a thread goes on with that: who had it to the end has done his
    work alone, and must not take it for failed. So it is, too, with a generator that was never
    finished, which ends wherever garbage is collected: in the middle of another call to the store.
    """
    if grant.given_back:
        return
    reason = grant.lost
    try:
        grant.release()
    except NotOwner as error:
        reason = reason or str(error)
    except (StoreUnavailable, OutcomeUnknown) as error:
        if reason is None:
            _give_back_later(grant, error)
            return
    if reason is not None:
        raise LockLost(
            f"{grant.resource} was lost before its block ended: {reason}.",
            name=grant.name,
            store=grant.store,
            reason=reason,
        )


async def agive_back(grant: Grant) -> None:
    """As `give_back`, from asyncio."""
    try:
        await asynchronous.in_thread(partial(give_back, grant), store=grant._store)
    except (StoreUnavailable, OutcomeUnknown) as busy:  # no thread had the time
        _give_back_later(grant, busy)


def _give_back_later(grant: Grant, why: CoordinationError) -> None:
    """Let a thread do it, as soon as the store answers."""
    logger.warning("%r is given back as soon as that can be done: %s", grant, why)
    process_renewals.give_back(grant)


BLOCK: Final = object()
"""The `with` that has it, among what is waited for."""


class _Leaving:
    """One grant, and what has yet to end before it is given back."""

    def __init__(self, grant: Grant) -> None:
        self.grant = grant
        # Reentrant: garbage is collected anywhere, in the middle of `ended` too.
        self._mutex = threading.RLock()
        self._open: set[object] = {BLOCK}

    def enter(self) -> bool:
        """Whether it is still had, and by no block: by this one from now on."""
        if self.grant.given_back or self.grant.lost is not None:
            return False
        with self._mutex:
            if not self._open or BLOCK in self._open:
                return False
            self._open.add(BLOCK)
            return True

    def wait_for(self, aliases: Iterable[str]) -> None:
        """Keep it until the transactions that are open now have ended."""
        for alias in aliases:
            hook = _Hook(self)
            with self._mutex:
                self._open.add(hook.transaction)
            # The only other reference to the hook is Django's; this one holds on to the grant.
            weakref.finalize(hook, self._dropped, hook.transaction).atexit = False
            transaction.on_commit(hook, using=alias, robust=True)

    def committed(self, transaction: object) -> None:
        """Its work is visible; give the lock back with the last of them."""
        if self.ended(transaction):
            try:
                give_back(self.grant)
            except CoordinationError as error:
                # Too late to undo anything, and the hooks behind this one have to run.
                logger.warning("%r after the commit: %s", self.grant, error)

    def ended(self, what: object) -> bool:
        """Whether this was news, and the last of them."""
        with self._mutex:
            news = what in self._open
            self._open.discard(what)
            return news and not self._open

    def _dropped(self, transaction: object) -> None:
        # Wherever this runs, it is no place to wait for a server.
        if self.ended(transaction):
            process_renewals.give_back(self.grant)


class _Hook:
    """What Django runs after the commit of one alias."""

    def __init__(self, leaving: _Leaving) -> None:
        self.transaction = object()
        """Stands for it: the hook itself must be free to be dropped."""
        self._leaving = leaving

    def __call__(self) -> None:
        self._leaving.committed(self.transaction)


class _Left:
    """What this thread has left: transactions are a thread's own."""

    def __init__(self) -> None:
        self._local = threading.local()
        runtime.register(after_patch=self._make_greenlet_local)

    def _make_greenlet_local(self) -> None:
        by_kind, self._local = self.by_kind, threading.local()
        self._local.by_kind = by_kind

    @property
    def by_kind(self) -> "weakref.WeakValueDictionary[_Kind, _Leaving]":
        try:
            return self._local.by_kind  # type: ignore[no-any-return]
        except AttributeError:
            # Weak: what nothing is waited for any more has been given back.
            self._local.by_kind = weakref.WeakValueDictionary()
            return self.by_kind


_Kind = tuple[LockStore, Resource, Mode, int]

_left = _Left()


def _kind(grant: Grant) -> _Kind:
    request = grant.request
    return grant._store, request.resource, request.mode, request.limit
