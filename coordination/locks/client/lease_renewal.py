"""The background thread that renews this process's leases, in batches of one round trip each.

Errors never stop the thread, and it never renews a lease past its `max_hold`. A lease that cannot
be renewed in time is marked as lost.
"""

import logging
import math
import sys
from collections import Counter
from collections.abc import Iterable, Sequence
from functools import partial
from weakref import WeakKeyDictionary

from coordination import runtime
from coordination.exceptions import CoordinationError, OutcomeUnknown, StoreUnavailable
from coordination.locks.client.grant import RENEWALS_PER_LEASE, Grant
from coordination.locks.client.liveness import reporter_of
from coordination.locks.core.types import Granted
from coordination.locks.stores.protocol import LockStore
from coordination.runtime import clock, stalls

logger = logging.getLogger(__name__)

BATCH_MAX = 200
"""The most leases in one call. After a timeout, a store gets smaller batches for a while."""
EARLY = 0.05
"""A lease joins a batch if it is due within this fraction of its length, which saves wake-ups."""
RETRY_S_MAX = 1.0
DEADLINE_MS_MIN = 100
RELEASE_DEADLINE_MS = 250
"""The deadline for a release that the renewal thread makes.

It is short because the thread cannot renew other leases in the meantime.
"""
RELEASE_RETRY_S = 0.25
"""The delay before a failed background release is retried.

It must be shorter than the time needed to detect a deadlock. Otherwise a former holder that
requests the lock again would be reported as waiting for its own unreleased lock.
"""
IDLE_S = 5.0
"""How long the thread keeps running after the last lease has ended."""


class LeaseRenewer:
    """Renews grants when they are due, and retries releases that failed."""

    def __init__(self) -> None:
        self._reset()
        self._thread = runtime.BackgroundThread(
            "concord-renewals", self._run, has_work=self._has_work
        )
        runtime.register(after_fork=self._reset)

    def _reset(self) -> None:
        # Weak keys: a grant that was garbage-collected can never be released, so let it expire.
        self._due: WeakKeyDictionary[Grant, float] = WeakKeyDictionary()
        self._to_release: set[Grant] = set()
        """Grants that the thread must release on behalf of their former holders."""
        self._sleeps_until = self._idle_at = 0.0
        self._batch_sizes: WeakKeyDictionary[LockStore, int] = WeakKeyDictionary()
        self._shortest_lease_s = math.inf

    def _has_work(self) -> bool:
        return bool(self._due)

    def start_renewing(self, grant: Grant) -> None:
        """Start renewing the grant."""
        if sys.is_finalizing():
            return  # the thread was stopped abruptly and may still hold the mutex
        runtime.check_fork()
        with self._thread.mutex:
            self._due[grant] = due = grant.due_at
            self._wake(due)
        if grant.request.grace_ms is not None:
            reporter_of(grant.lock_store, self._renew_soon).add(grant)

    def _renew_soon(self, grants: Sequence[Grant]) -> None:
        now = clock.monotonic()
        with self._thread.mutex:
            for grant in grants:
                if self._due.get(grant, now) > now:
                    self._due[grant] = now
            self._wake(now)

    def release_later(self, grant: Grant) -> None:
        """Release the grant in the background, retrying until the store responds or the lease
        expires.
        """
        if sys.is_finalizing():
            return
        runtime.check_fork()
        with self._thread.mutex:
            self._to_release.add(grant)
            self._due[grant] = due = clock.monotonic()
            self._wake(due)

    def stop_renewing(self, grant: Grant) -> None:
        """Stop the automatic renewal of this grant's lease. This does not release the lock."""
        if sys.is_finalizing():
            return
        with self._thread.mutex:
            self._due.pop(grant, None)
            self._to_release.discard(grant)

    def _wake(self, due: float) -> None:
        self._thread.start()
        # Most locks are released before they need renewal, so wake the thread only if it must run
        # sooner.
        if due < self._sleeps_until:
            self._thread.changed.notify()  # first, in case a signal handler raises in between
            self._sleeps_until = due

    def _run(self) -> None:
        while self._run_once():
            pass

    def _run_once(self) -> bool:
        """Wait for leases to become due and renew them. Return False when the thread should
        exit.
        """
        try:
            due = self._await_due()
            stalls.run_first(partial(self._renew, due or ()))
        except Exception:
            logger.exception("Could not renew lock leases; will retry.")
            return True
        return due is not None

    def _await_due(self) -> list[Grant] | None:
        """Block until grants are due for renewal and return them.

        Return None if the renewal thread should exit, for example after an idle period without
        grants.
        """
        idle, self._idle_at = False, clock.monotonic()
        with self._thread.mutex:
            while not self._thread.should_stop():
                now = clock.monotonic()
                if due := self._take_due(now):
                    return due
                # Keep the planned wake-up time even if that lease has been released. Otherwise
                # every new lease would have to wake the thread again.
                if now >= self._sleeps_until:
                    self._sleeps_until = min(list(self._due.values()), default=now + IDLE_S)
                    idle = not self._due
                if self._thread.changed.wait(self._sleeps_until - now):
                    idle = False
                elif idle and not self._due:
                    break
            return None

    def _take_due(self, now: float) -> list[Grant]:
        """Return each store's next batch, with the leases that end first."""
        planned = list(self._due.items())
        if all(at > now for _, at in planned):
            return []
        stalls.note_wake_up(max(self._idle_at, min(at for _, at in planned)))
        self._shortest_lease_s = min(grant.lease_s for grant, _ in planned)
        due = [grant for grant, at in planned if at <= now]
        due.sort(key=lambda grant: grant.trusted_until)
        due += [
            grant
            for grant, at in planned
            if now < at == grant.due_at and at - now <= grant.lease_s * EARLY
        ]
        taken, sizes, counts = [], dict(self._batch_sizes), Counter[LockStore]()
        for grant in due:
            if counts[grant.lock_store] < sizes.get(grant.lock_store, BATCH_MAX):
                counts[grant.lock_store] += 1
                taken.append(grant)
                self._due[grant] = now + _retry_s(grant)  # in case the renewal fails
        return taken

    def _renew(self, due: Iterable[Grant]) -> None:
        by_store: dict[int, tuple[LockStore, list[Grant]]] = {}
        unreachable: set[int] = set()
        for grant in due:
            if grant in self._to_release:
                # Try an unreachable store only once per round, so that other stores' leases are
                # renewed in time.
                if id(grant.lock_store) in unreachable:
                    self._retry_release_soon(grant)
                elif not self._try_release(grant):
                    unreachable.add(id(grant.lock_store))
            elif grant.read_confirmation(timeout_s=0):
                self._reschedule(grant)
            elif grant.may_be_renewed:
                by_store.setdefault(id(grant.lock_store), (grant.lock_store, []))[1].append(grant)
            else:
                self.stop_renewing(grant)
        for store, grants in by_store.values():
            self._renew_on_store(store, grants)

    def _renew_on_store(self, store: LockStore, grants: list[Grant]) -> None:
        # An unresponsive server must not delay the renewals on other stores for long.
        share_ms = self._shortest_lease_s * 1000 / (2 * RENEWALS_PER_LEASE)
        deadline_ms = int(min(store.deadline_ms, max(DEADLINE_MS_MIN, share_ms)))
        try:
            for grant in grants:
                grant.is_renewing = True
            sent_at = clock.monotonic()
            results = store.renew([grant.request for grant in grants], deadline_ms=deadline_ms)
            for grant, held in zip(grants, results, strict=True):
                self._apply(grant, held, sent_at=sent_at)
        except CoordinationError as error:
            logger.warning(
                "Could not renew %d leases on store %s; will retry: %s",
                len(grants),
                store.alias,
                error,
            )
            self._postpone(store, failed=set(grants))
            if isinstance(error, OutcomeUnknown):
                self._batch_sizes[store] = max(1, len(grants) // 2)
        else:
            self._batch_sizes[store] = min(BATCH_MAX, 2 * self._batch_sizes.get(store, BATCH_MAX))
        finally:
            for grant in grants:
                grant.is_renewing = False

    def _apply(
        self, grant: Grant, held: Granted | CoordinationError | None, *, sent_at: float
    ) -> None:
        if isinstance(held, CoordinationError):
            logger.warning("Could not renew %r; will retry: %s", grant, held)
        elif held is not None:
            grant.update_lease(held, sent_at=sent_at)
            self._reschedule(grant)
        elif not grant.is_releasing:  # else its own release may have removed it
            grant.mark_removed()
            self.stop_renewing(grant)

    def _postpone(self, store: LockStore, *, failed: set[Grant]) -> None:
        """Delay a store's due leases. The failed batch goes last, as one of them may be stuck."""
        now = clock.monotonic()
        with self._thread.mutex:
            for grant, at in list(self._due.items()):
                if grant.lock_store is not store or grant in self._to_release:
                    continue
                if grant in failed:
                    self._due[grant] = now + _retry_s(grant)
                elif at <= now:
                    self._due[grant] = now + _retry_s(grant) / 2

    def _reschedule(self, grant: Grant) -> None:
        """Schedule the next renewal of a grant that was just renewed."""
        with self._thread.mutex:
            if grant in self._due:
                self._due[grant] = grant.due_at

    def _try_release(self, grant: Grant) -> bool:
        """Try to release the grant. Return whether the store responded."""
        self.stop_renewing(grant)
        if grant.has_left_store:  # a call that had timed out completed after all
            return True
        try:
            grant.release_in_store(deadline_ms=RELEASE_DEADLINE_MS)
        except (StoreUnavailable, OutcomeUnknown) as error:
            if grant.needs_release:
                self._retry_release_soon(grant)
            else:
                logger.warning("Could not release %r: %s", grant, error)
            return False
        except CoordinationError as error:
            logger.warning("Could not release %r: %s", grant, error)
        return True

    def _retry_release_soon(self, grant: Grant) -> None:
        with self._thread.mutex:
            self._to_release.add(grant)
            self._due[grant] = clock.monotonic() + RELEASE_RETRY_S


def _retry_s(grant: Grant) -> float:
    return min(RETRY_S_MAX, grant.lease_s / (3 * RENEWALS_PER_LEASE))


lease_renewer = LeaseRenewer()
