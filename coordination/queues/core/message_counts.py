"""The message counts with which the auditor detects lost messages.

A store reads two things in one atomic step: how many messages a queue contains, and the queue's
totals (counters of messages published, acked and so on). Every queue operation updates the totals,
so the two disagree if a message was deleted or inserted in any other way.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from coordination.queues.core.types import QueueTotals


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueCounts:
    """A snapshot of one queue: how many messages it stores, and its cumulative totals (published,
    acked and so on) at the same instant.
    """

    store: str
    queue: str
    at_us: int
    totals: QueueTotals
    held: int
    """The number of messages that the queue stores, counted one by one unless `exact` is False."""
    deliverable: int
    """How many of the queue's messages (`held`) are ready, delayed or in flight. The rest can never
    be delivered.
    """
    exact: bool = True
    """False if the queue is too large to count message by message in one atomic step. `held` is
    then only an estimate.
    """
    version: int = 0
    """The number of events that the queue has had; 0 if the store does not number them."""
    is_miscounted: bool = False
    """Whether the running counts that `stats()` reports differ from the stored messages."""

    @property
    def total_in(self) -> int:
        """The number of messages that ever entered the queue."""
        return self.totals.published + self.totals.moved_in + self.totals.redriven

    @property
    def total_out(self) -> int:
        """The number of messages that ever left the queue."""
        totals = self.totals
        return totals.acked + totals.dead + totals.expired + totals.purged + totals.moved_out

    @property
    def missing(self) -> int:
        """The number of messages that should be in the queue but are not; negative for a
        surplus.
        """
        return self.total_in - self.total_out - self.held

    @property
    def undeliverable(self) -> int:
        """The number of stored messages that can never be delivered."""
        return self.held - self.deliverable

    def as_json(self) -> dict[str, Any]:
        """Return the counts as JSON values. Do not rename the keys: they are saved as audit
        evidence.
        """
        totals = self.totals
        return {
            "published": totals.published,
            "moved_in": totals.moved_in,
            "redriven": totals.redriven,
            "acked": totals.acked,
            "dead": totals.dead,
            "expired": totals.expired,
            "purged": totals.purged,
            "moved_out": totals.moved_out,
            "held": self.held,
            "placed": self.deliverable,
            "missing": self.missing,
        }


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueDepth:
    """The number of ready messages on a broker that has no totals and no atomic count."""

    at_us: int
    ready: int
    received_before: int
    received: int
    """How many deliveries the consumers had ever received, just after `ready` was read."""
    prefetched_max: int | None
    """The most messages that consumers may hold without having counted them; None if unknown."""
    untracked_until_us: int
    """Until this time, Concord may have removed messages without counting them, as in a purge."""
