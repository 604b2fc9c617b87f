"""Keeps a caller waiting for a lock while its store does not respond, until the wait is over."""

import logging

from coordination.exceptions import CoordinationError, StoreUnavailable
from coordination.locks.core.types import Blocked, Resource
from coordination.locks.stores.protocol import LockStore
from coordination.runtime import clock

logger = logging.getLogger(__name__)

OUTAGE_RETRY_MS = 250
"""How often a failed poll or heartbeat is retried."""


class OutageTracker:
    """Tracks the failed calls to the store during a wait for one resource."""

    def __init__(self, resource: Resource, *, until: float) -> None:
        """Start tracking. `until` is the monotonic time at which the wait times out."""
        self._resource = resource
        self.until = until
        self._error: CoordinationError | None = None

    @property
    def is_active(self) -> bool:
        """Whether the most recent call to the store failed."""
        return self._error is not None

    def tolerate(self, error: CoordinationError) -> Blocked:
        """Record a failed store call, and return a `Blocked` result so that the waiter retries.

        Raise `error` instead if the wait has timed out.
        """
        if clock.monotonic() >= self.until:
            raise error
        if self._error is None:
            logger.warning(
                "The store of %s is unreachable; still waiting: %s", self._resource, error
            )
        self._error = error
        return Blocked(position=1, retry_after_ms=OUTAGE_RETRY_MS)

    def raise_if_timed_out(self) -> None:
        """Raise the store's last error if the wait timed out during an outage.

        Reporting the lock as busy would be wrong, because its state is unknown.
        """
        if self._error is not None and clock.monotonic() >= self.until:
            raise self._error

    def end(self) -> None:
        """Mark the outage as over, because the store has responded again."""
        self._error = None


def is_refusal(error: BaseException, store: LockStore, *, sent_at: float) -> bool:
    """Return whether a new request has failed because the store is down, rather than slow."""
    is_prompt = clock.monotonic() - sent_at < store.deadline_ms / 1000 / 2
    return is_prompt and isinstance(error, StoreUnavailable)
