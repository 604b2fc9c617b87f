"""Decides how long a caller that waits for a lock keeps retrying while its store is down."""

import logging

from coordination.exceptions import CoordinationError, OutcomeUnknown
from coordination.locks.core.types import Blocked, Resource
from coordination.locks.stores.protocol import LockStore
from coordination.runtime import clock

logger = logging.getLogger(__name__)

MAX_OUTAGE_S = 30.0
"""How long a waiter retries through an outage such as a restart, even with `wait=None`."""
OUTAGE_RETRY_MS = 250
"""How often a failed poll or heartbeat is retried."""


class OutageTracker:
    """Tracks the failed calls to the store during a wait for one resource."""

    def __init__(self, resource: Resource, *, until: float) -> None:
        """Start tracking. `until` is the monotonic time at which the wait times out."""
        self._resource = resource
        self.until = until
        self._error: CoordinationError | None = None
        self._retry_until = until

    @property
    def is_active(self) -> bool:
        """Whether the most recent call to the store failed."""
        return self._error is not None

    def tolerate(self, error: CoordinationError) -> Blocked:
        """Record a failed store call, and return a `Blocked` result so that the waiter retries.

        Raise `error` instead if the wait has timed out or the outage has lasted `MAX_OUTAGE_S`.
        """
        now = clock.monotonic()
        if self._error is None:
            self._retry_until = min(self.until, now + MAX_OUTAGE_S)
            logger.warning(
                "The store of %s is unreachable; still waiting: %s", self._resource, error
            )
        self._error = error
        if now >= self._retry_until:
            raise error
        return Blocked(position=1, retry_after_ms=OUTAGE_RETRY_MS)

    def first_reply_lost(
        self, error: OutcomeUnknown, store: LockStore, *, sent_at: float
    ) -> Blocked:
        """Decide whether to keep waiting after the reply to the first acquire call was lost.

        A quick failure means a broken connection, and the store may already have queued the
        request. Return a `Blocked` result in that case, so that the caller keeps polling.

        Raise `error` if the wait for the lock has timed out. Also raise it if the failed call took
        at least half of `store.deadline_ms`: the store is then unresponsive, and a retry could
        delay the error beyond that deadline.
        """
        now = clock.monotonic()
        if now >= self.until or now - sent_at >= store.deadline_ms / 1000 / 2:
            raise error
        return self.tolerate(error)

    def raise_if_timed_out(self) -> None:
        """Raise the store's last error if the wait timed out during an outage.

        Reporting the lock as busy would be wrong, because its state is unknown.
        """
        if self._error is not None and clock.monotonic() >= self.until:
            raise self._error

    def end(self) -> None:
        """Mark the outage as over, because the store has responded again."""
        self._error = None
