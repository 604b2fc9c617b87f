"""Grant: a held lease and its fencing token, as seen by the process that holds it.

The store expires the lease by its own clock. This process stops trusting the lease slightly
earlier: it measures the lease on its monotonic clock, starting from before the request was sent.

A store may also end the grant of a process that has no connection; see `liveness`. While the store
is silent, the grant is *unconfirmed*, and a caller that relies on it waits for the store's answer.
"""

import asyncio
import logging
import math
import os
import sys
import time
import weakref
from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from dataclasses import dataclass, replace
from datetime import datetime
from functools import partial
from typing import Any, Protocol, cast

from coordination import runtime
from coordination.connections.django_db.errors import DatabaseLockLost
from coordination.connections.thread_pools import require_no_event_loop
from coordination.exceptions import CoordinationError, LockLost, NotOwner
from coordination.kernel.timestamps import from_us
from coordination.locks.client import thread_pool
from coordination.locks.core.types import (
    AcquiredLease,
    Granted,
    LockRequest,
    ReleaseResult,
    Resource,
    ResourceKind,
)
from coordination.locks.stores.protocol import LockStore
from coordination.locks.stores.session_loss import on_session_lost
from coordination.runtime import clock, deadlines, hand_overs
from coordination.runtime.retry import retry_if_unknown
from coordination.runtime.waits import clean_up_if_interrupted

logger = logging.getLogger(__name__)

CLOCK_DRIFT, SAFETY_MARGIN_S = 0.01, 0.002
"""How much earlier than the store this process treats a lease as expired.

`CLOCK_DRIFT` is a fraction of the lease that allows for clock drift. `SAFETY_MARGIN_S` is a fixed
number of seconds on top.
"""
TRUSTED_GRACE = 0.9
"""The fraction of `grace_ms` after the store's last reply in which a grant is confirmed."""
ASK_AGAIN_S = 0.1
"""The pause after the store has not answered about an unconfirmed grant."""
UNCONFIRMED = "the store did not respond, and may have given the lock to the next waiter"
EXPIRED = "the lease expired before it was renewed"
RENEWALS_PER_LEASE = 3
"""A lease is renewed after a third of it has passed, which leaves time for two failed attempts."""
CONFIRMATION_WAIT_S = 0.25
"""How many seconds `release()` waits for the store to confirm a lock that was just handed over.

When the store passes a released lock to a waiter, the waiter sends a confirmation to accept the
lock. The reply to that confirmation may still be pending at the release.
"""


class GrantRenewer(Protocol):
    """The part of `LeaseRenewer` that a grant uses."""

    def start_renewing(self, grant: Grant) -> None:
        """Start renewing the grant."""

    def stop_renewing(self, grant: Grant) -> None:
        """Stop renewing the grant."""


class GrantReleaser(Protocol):
    """The part of `explicit_calls` that a grant uses. It knows the caller's transactions."""

    def release(self, grant: Grant) -> None:
        """Do what `Grant.release()` says."""

    async def agive_up(self, grants: Sequence[Grant]) -> list[Grant]:
        """End the use of these grants, and return those that no transaction keeps."""


@dataclass(slots=True)
class GrantUse:
    """What uses a grant in this process. `holds` and `reentrancy` maintain it."""

    hold: weakref.ref[Any] | None = None
    """The `Hold`, which lives only for as long as a statement or a transaction refers to it."""
    entries: frozenset[object] = frozenset()
    """For a reentrant lock, the acquisitions that share the grant and are not yet released."""
    is_left_behind: bool = False
    """Whether only transactions that go on without its caller keep the grant."""


@dataclass(slots=True)
class Acquisition:
    """One caller's use of a grant, which a transaction may outlast."""

    scope: Any = None
    """The `LockScope` that guards the caller's writes."""
    is_given_up: bool = False
    """Whether the caller has called `release()`, whatever its result."""
    has_ended: bool = False
    """Whether that call has left the grant to a transaction, or to an outer acquisition."""


class Grant:
    """A held lock. Its attributes reflect the store's most recent response."""

    def __init__(
        self,
        request: LockRequest,
        acquired: AcquiredLease,
        *,
        store: LockStore,
        waited: float,
        max_hold_ms: int | None,
        renewals: GrantRenewer | None,
        releaser: GrantReleaser,
    ) -> None:
        self.request = request
        self._releaser = releaser
        self.waited = waited
        """Seconds that the caller waited for the lock."""
        self.lock_store = store
        self._renewals = renewals
        self._mutex = runtime.mutex()
        self._lost_reason: str | None = None
        self._lost_callbacks: list[Callable[[str], None]] = []
        self._loss_confirmed = False
        """Whether the store confirmed that the lock was lost. If so, there is nothing left to
        release.
        """
        self._pid = os.getpid()
        self._released = False
        self.use = GrantUse()
        self.acquisition = Acquisition()
        held, sent_at, self._confirmation = acquired
        self._hold_until = _hold_deadline(max_hold_ms, since=sent_at)
        self.confirmed_until = math.inf
        """Until when the store cannot take this process for dead, on the monotonic clock."""
        self.is_releasing = False
        self.is_renewing = False
        """Whether the renewal thread awaits a reply, which may show that the lease goes on."""
        if held.presence is not None:
            self.confirmed_until = sent_at
        elif request.grace_ms is not None:
            # This process could miss the reply to a renewal that the store accepts it for.
            self.request = replace(request, grace_ms=None)
        self._extend(held, sent_at)
        _grants.add(self)
        hand_overs.mark()
        if _session_losses:
            lost_at, reason = _session_losses.get(store, (-math.inf, ""))
            if sent_at <= lost_at:  # the session was lost after the store granted the lock
                self.mark_lost(reason)

    @property
    def stored(self) -> Grant:
        """The grant that the store knows, which a nested acquisition shares."""
        return self

    @property
    def resource(self) -> Resource:
        return self.request.resource

    @property
    def name(self) -> str:
        return self.request.resource.given_name

    @property
    def owner(self) -> str:
        return self.request.owner

    @property
    def store(self) -> str:
        """The alias of the store that granted the lock."""
        return self.lock_store.alias

    @property
    def token(self) -> int:
        """The fencing token. It is greater than the token of every earlier grant of this name."""
        return self._lease.token

    @property
    def acquired_at(self) -> datetime:
        """When the lock was granted. Like all times of a grant, this uses the store's clock."""
        return from_us(self._lease.since_us)

    @property
    def expires_at(self) -> datetime:
        """When the lease expires unless it is renewed."""
        return from_us(self._lease.until_us)

    @property
    def revoked_at(self) -> datetime | None:
        """When renewals stop, or None unless this grant has learned of a `request_revoke()`."""
        revoked_us = self._lease.revoked_at_us
        return None if revoked_us is None else from_us(revoked_us)

    @property
    def released(self) -> bool:
        """Whether the lock was released. After `release()`, a transaction may still keep it."""
        return self._released or self.acquisition.has_ended

    @property
    def is_inherited(self) -> bool:
        """Whether the grant belongs to the parent of this forked process."""
        return self._pid != os.getpid()

    @property
    def is_in_store(self) -> bool:
        """Whether the store still has the grant, as far as this process knows."""
        return not self._released and self.known_loss is None

    @property
    def has_left_store(self) -> bool:
        """Whether the store has confirmed the release."""
        return self._released

    @property
    def lost(self) -> str | None:
        """The reason why the lock was lost, or None.

        If the store has not replied for seconds, this waits for its answer, until the lease ends.
        """
        while self.known_loss is None and self.is_unconfirmed and not self.stored._ask_store():
            time.sleep(ASK_AGAIN_S)
        return self._lost_reason

    async def await_answer(self) -> None:
        """Wait as `lost` does, without blocking the event loop."""
        while self.known_loss is None and self.is_unconfirmed:
            with suppress(CoordinationError):  # no thread was free in time
                if await thread_pool.in_thread(self.stored._ask_store, store=self.lock_store):
                    return
            await asyncio.sleep(ASK_AGAIN_S)

    @property
    def is_unconfirmed(self) -> bool:
        """Whether the store may have ended the grant since its last reply."""
        now = clock.monotonic()
        return (now >= self.confirmed_until or now >= self.trusted_until) and not self._released

    @property
    def known_loss(self) -> str | None:
        """Like `lost`, for a caller that leaves an unconfirmed grant to the store's next reply."""
        runtime.check_fork()
        if (
            self._lost_reason is None
            and not self._released
            and clock.monotonic() >= self.trusted_until
        ):
            self.read_confirmation(timeout_s=0)
            if not self.is_renewing and clock.monotonic() >= self.trusted_until:
                self.mark_lost(EXPIRED)
        return self._lost_reason

    def ensure_held(self) -> None:
        """Raise LockLost unless the lock is still held. Like `lost`, this normally does no I/O."""
        if self.released:
            raise self._released_error()
        if (reason := self.lost) is not None:
            raise self.lost_error(reason)

    def raise_if_lost(self) -> None:
        """Like `ensure_held()`, but leave an unconfirmed grant to the store's next reply."""
        if self._released:
            raise self._released_error()
        if (reason := self.known_loss) is not None:
            raise self.lost_error(reason)

    def renew(self) -> None:
        """Restart the lease.

        Raises LockLost if the lock is no longer held. Raises StoreUnavailable or OutcomeUnknown if
        the store does not respond; the lock may then still be held until `expires_at`.
        """
        require_no_event_loop("renew", "arenew")
        self._renew()

    def _ask_store(self) -> bool:
        """Ask whether an unconfirmed grant is held. Return False if the caller must ask again."""
        if self.is_releasing:
            self.mark_lost(UNCONFIRMED)
            return True
        left_ms = max(ASK_AGAIN_S, self.trusted_until - clock.monotonic()) * 1000
        renew = partial(
            self._renew,
            deadline_ms=min(self.lock_store.deadline_ms, int(left_ms)),
            extends=self.may_be_renewed,
        )
        try:
            deadlines.run_unlimited(partial(deadlines.run_excusing_stalls, renew))
        except CoordinationError:
            if clock.monotonic() >= self.trusted_until:
                self.mark_lost(EXPIRED)
            elif self.resource.kind is ResourceKind.ELECTION:
                self.mark_lost(UNCONFIRMED)
            return self._lost_reason is not None
        return True

    def check_holders(self) -> None:
        """Find out about a forced release now, instead of at the next renewal."""
        with suppress(CoordinationError):  # only the store can say that the lock is lost
            holders = self.lock_store.info(self.resource).holders
            if all(holder.id != self.request.id for holder in holders):
                self.mark_removed()

    def _renew(self, *, deadline_ms: int | None = None, extends: bool = True) -> None:
        self.raise_if_lost()
        request = self.request if extends else replace(self.request, ttl_ms=1)  # no lease shrinks
        sent_at = clock.monotonic()
        (held,) = self.lock_store.renew([request], deadline_ms=deadline_ms)
        if isinstance(held, CoordinationError):
            raise held
        if held is None:
            self.mark_removed()
            raise self.lost_error(str(self._lost_reason))
        self.update_lease(held, sent_at=sent_at)

    def extend_for_reentry(
        self, *, ttl_ms: int, max_hold_ms: int | None, renewals: GrantRenewer | None
    ) -> None:
        """Extend the lease so that another `with lock` block can reuse this grant.

        This happens when one database transaction acquires the same lock again.

        The grant then lasts at least as long as a new grant with these options would. Raises the
        same errors as `renew()` if the store has to be contacted.
        """
        until = _hold_deadline(max_hold_ms, since=clock.monotonic())
        self._hold_until = max(self._hold_until, until)
        # Background renewal already keeps the lease alive, so only a longer TTL needs a call.
        auto_renewed = self._renewals is not None and renewals is not None
        if auto_renewed and ttl_ms <= self.request.ttl_ms:
            return
        self.request = replace(self.request, ttl_ms=max(ttl_ms, self.request.ttl_ms))
        self._renew()
        if self._renewals is None and renewals is not None:
            renewals.start_renewing(self)
            self._renewals = renewals

    def release(self) -> None:
        """Release the lock. Inside a transaction, that happens after its commit or rollback.

        Raises NotOwner if the lock is no longer held, unless a CommitRefused is being handled.
        Raises StoreUnavailable or OutcomeUnknown if the store does not respond; it is then safe to
        call this again.
        """
        require_no_event_loop("release", "arelease")
        try:
            with unless_loss_is_reported():
                self._releaser.release(self)
        except BaseException as error:
            clean_up_if_interrupted(error, partial(self._releaser.release, self))
            raise

    def release_in_store(self, *, deadline_ms: int | None = None) -> None:
        """Send the release at once, whatever still uses the grant."""
        if self._released:
            raise self.not_owner_error("was already released")
        if self.is_inherited:
            raise self.not_owner_error("is held by the parent of this forked process")
        if self._loss_confirmed:
            raise self.not_owner_error(f"is no longer held: {self._lost_reason}")
        self.is_releasing = True
        if self._renewals is not None:
            self._renewals.stop_renewing(self)
        # Release is idempotent: a retry gets the result of the first call.
        result = retry_if_unknown(
            lambda deadline_ms: self.lock_store.release(self.request, deadline_ms=deadline_ms),
            deadline_ms=deadline_ms or self.lock_store.deadline_ms,
        )
        # Reading a pending confirmation frees the connection that it uses.
        self.read_confirmation(timeout_s=CONFIRMATION_WAIT_S)
        if result is ReleaseResult.RELEASED:
            self._released = True
            self._drop_presence()
            return
        self.mark_removed()
        raise self.not_owner_error(f"is no longer held: {self._lost_reason}")

    async def arenew(self) -> None:
        """Async version of `renew()`."""
        await thread_pool.in_thread(self._renew, store=self.lock_store)

    async def arelease(self) -> None:
        """Async version of `release()`. A cancellation does not stop it."""
        with unless_loss_is_reported():
            if await self._releaser.agive_up([self]):
                release = self.release_in_store
                await thread_pool.in_thread(release, store=self.lock_store, is_cleanup=True)

    def when_lost(self, call: Callable[[str], None]) -> None:
        """Register a callback that receives the reason as soon as the lock is known to be lost.

        It runs in the thread that notices the loss, or now if that has happened, and must return
        quickly. Its exceptions are logged. So that it runs before another caller can get the lock,
        the grant counts as lost once the store has been silent for about two seconds.
        """
        with self._mutex:
            self._lost_callbacks.append(call)
            lost_reason = self._lost_reason
        if lost_reason is not None:
            self._run_callbacks([call], lost_reason)

    # Methods for the renewal thread

    def update_lease(self, held: Granted, *, sent_at: float) -> None:
        """Update this grant's expiry from `held`, the store's reply to a renewal."""
        with self._mutex:
            self._extend(held, sent_at)

    def _extend(self, held: Granted, sent_at: float) -> None:
        lease_s = (held.until_us - held.now_us) / 1_000_000
        self._lease = held
        self.trusted_until = sent_at + lease_s * (1 - CLOCK_DRIFT) - SAFETY_MARGIN_S
        # A revoked lease stops growing, so pace renewals by the TTL and not by the time that is
        # left.
        self.lease_s = lease_s if held.revoked_at_us is None else self.request.ttl_ms / 1000
        self.due_at = sent_at + self.lease_s / RENEWALS_PER_LEASE
        if (grace_ms := self.request.grace_ms) is not None:
            until = sent_at + grace_ms / 1000 * TRUSTED_GRACE
            self.confirmed_until = max(self.confirmed_until, until)

    def _drop_presence(self) -> None:
        if self._lease.presence is not None:
            self._lease = replace(self._lease, presence=None)

    def note_report(self, presence: object, *, now: float, until: float) -> bool:
        """Apply the reply to `report_alive()`. Return False if the grant needs a renewal instead.

        It does if the store could have removed it before the report arrived.
        """
        if presence is None or presence != self._lease.presence or now >= self.confirmed_until:
            return False
        self.confirmed_until = until  # without the mutex: a renewal's time is as valid
        return True

    def note_silence(self, *, next_reply_by: float) -> None:
        """Record that the store has not responded, and cannot before `next_reply_by`.

        The grant survives that unless its holder has asked to be notified.
        """
        if self._lost_callbacks and self.confirmed_until <= next_reply_by:
            self.mark_lost(UNCONFIRMED)

    def needs_reports(self, now: float) -> bool:
        """Return whether the holder still relies on the grant."""
        if self.is_releasing or self._lost_reason is not None:
            return False
        return now < self.trusted_until or self.known_loss is None

    def read_confirmation(self, *, timeout_s: float) -> bool:
        """Wait up to `timeout_s` for the store to extend this grant's lease to the full TTL.

        When a released lock is handed directly to a waiter, the lease is short at first. The waiter
        sends the store a confirmation to get the full TTL, and this method reads the reply.

        Return True if the lease was extended. Return False otherwise, including when no
        confirmation is pending.
        """
        with self._mutex:
            confirmation = self._confirmation
            if confirmation is None:
                return False
            try:
                acquired = confirmation.read(timeout_s=timeout_s)
                if acquired is not None:
                    self._extend(acquired.granted, acquired.sent_at)
            finally:
                # Clear this last: a thread that sees no pending confirmation must see the new
                # expiry.
                self._confirmation = None
        return acquired is not None

    def mark_lost(self, reason: str) -> None:
        """Mark the grant as lost and run the callbacks. Only the first reason is kept."""
        with self._mutex:
            if self._lost_reason is not None:
                return
            self._lost_reason = reason
            listeners = list(self._lost_callbacks)
        self._run_callbacks(listeners, reason)

    def _run_callbacks(self, listeners: Iterable[Callable[[str], None]], reason: str) -> None:
        for call in listeners:
            try:
                call(reason)
            except Exception:
                logger.exception("A when_lost() callback of %r raised an exception.", self)

    def mark_removed(self) -> None:
        """Record that the store no longer has this grant, so that there is nothing to release."""
        self._loss_confirmed = True
        self._drop_presence()
        self.mark_lost("the store no longer has this grant")

    @property
    def may_be_renewed(self) -> bool:
        """Whether the lock is still held and `max_hold` has not passed."""
        now = clock.monotonic()
        return self.needs_reports(now) and now < self._hold_until

    @property
    def needs_release(self) -> bool:
        """Whether the store may still have this grant, and its lease has not run out.

        That includes a lock that was lost with its ZooKeeper connection: the session can survive.
        """
        if self.known_loss is None:
            return True
        return not self._loss_confirmed and clock.monotonic() < self.trusted_until

    def _released_error(self) -> LockLost:
        return LockLost(f"{self.resource} was already released.", name=self.name, store=self.store)

    def not_owner_error(self, problem: str) -> NotOwner:
        return NotOwner(f"{self.resource} {problem}.", name=self.name, store=self.store)

    def lost_error(self, reason: str) -> LockLost:
        """Return the error that says why the lock was lost."""
        return LockLost(
            f"{self.resource} was lost: {reason}.",
            name=self.name,
            store=self.store,
            reason=reason,
        )

    def __repr__(self) -> str:
        return f"<Grant {self.name} token {self.token} on {self.store}>"


class AbandonedRequest(Grant):
    """A request that its caller has given up, but that the store may still queue or have granted.

    It lets the renewal thread retry the release for as long as the store could keep the request.
    """

    def __init__(self, request: LockRequest, *, store: LockStore, lifetime_ms: int) -> None:
        lease = Granted(token=0, since_us=0, until_us=lifetime_ms * 1000, now_us=0)
        acquired = AcquiredLease(lease, clock.monotonic())
        super().__init__(
            request,
            acquired,
            store=store,
            waited=0,
            max_hold_ms=None,
            renewals=None,
            releaser=cast("GrantReleaser", None),  # no caller has it
        )
        _grants.discard(self)

    def release_in_store(self, *, deadline_ms: int | None = None) -> None:
        with suppress(NotOwner):  # it was never granted
            super().release_in_store(deadline_ms=deadline_ms)

    def __repr__(self) -> str:
        return f"<abandoned request for {self.name} on {self.store}>"


def unless_loss_is_reported() -> AbstractContextManager[None]:
    """Keep the NotOwner of a release in a `finally` clause from replacing a CommitRefused."""
    return suppress(NotOwner) if isinstance(sys.exception(), DatabaseLockLost) else nullcontext()


def _hold_deadline(max_hold_ms: int | None, *, since: float) -> float:
    return math.inf if max_hold_ms is None else since + max_hold_ms / 1000


_grants: weakref.WeakSet[Grant] = weakref.WeakSet()
_session_losses: weakref.WeakKeyDictionary[LockStore, tuple[float, str]] = (
    weakref.WeakKeyDictionary()
)
"""For each store, when (monotonic time) and why this process last lost its session there.

ZooKeeper locks end with their session, so grants requested before that time count as lost.
"""


def _mark_all_lost(store: LockStore, reason: str) -> None:
    """Mark every grant requested from this store so far as lost."""
    _session_losses[store] = (clock.monotonic(), reason)
    for grant in _all_grants():
        if grant.lock_store is store:
            grant.mark_lost(reason)


def held_request_ids() -> set[str]:
    """Return the request ids of the grants that this process believes it holds."""
    return {each.request.id for each in _all_grants() if each.is_in_store}


def left_behind_ids() -> set[str]:
    """Return the request ids of the grants whose release no longer depends on their callers."""
    return {each.request.id for each in _all_grants() if each.use.is_left_behind}


def holding_contexts() -> set[str]:
    """Return the ids of this process's threads and tasks that have an unreleased grant."""
    return {each.request.context for each in _all_grants() if not each._released}


def unreleased_tokens() -> frozenset[int]:
    """Return the tokens of the grants that this process has not released, lost ones included."""
    return frozenset(each.token for each in _all_grants() if not each._released)


def _all_grants() -> list[Grant]:
    while True:
        try:
            return list(_grants)
        except RuntimeError:  # another thread added a grant during the iteration
            continue


def _disown_after_fork() -> None:
    _replace_mutexes()
    for grant in _all_grants():
        grant._renewals = grant._confirmation = None
        grant.mark_lost("the grant belongs to the parent of this forked process")


def _replace_mutexes() -> None:
    for grant in _all_grants():
        grant._mutex = runtime.mutex()


runtime.register(
    after_fork=_disown_after_fork, after_patch=_replace_mutexes, holds_leases=held_request_ids
)
on_session_lost(_mark_all_lost)
