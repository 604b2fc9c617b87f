"""Detects that a store has forgotten part of a queue. This module does no I/O.

A queue that was deleted or restored as a whole still balances, but its totals are lower than the
auditor knows them to be. RabbitMQ has no totals, so the queue's depth is followed instead.
"""

from __future__ import annotations

from dataclasses import asdict, dataclass, field
from typing import Final, NamedTuple

from coordination.queues.core.message_counts import QueueCounts, QueueDepth

CONFIRM_US: Final = 3_000_000
"""How long messages must be missing from RabbitMQ. Until then, they may be in transit."""

_ARRIVALS: Final = {
    "message.published": "published",
    "message.buried": "moved_in",
    "message.arrived": "moved_in",
    "message.redriven": "redriven",
}
_DEPARTURES: Final = {
    "message.acked": "acked",
    "message.died": "dead",
    "message.expired": "expired",
    "message.purged": "purged",
    "message.moved": "moved_out",
}
_TOTAL_OF_EVENT: Final = _ARRIVALS | _DEPARTURES


class Shortfall(NamedTuple):
    """The number of messages that a queue is known to have lost since it was last seen intact."""

    messages: int
    since_us: int


@dataclass(slots=True, kw_only=True)
class KnownTotals:
    """Lower limits for a queue's totals. The field names are stored as JSON keys."""

    counted: dict[str, int] = field(default_factory=dict)
    """The totals at the last count."""
    counted_us: int = 0
    expected: dict[str, int] = field(default_factory=dict)
    """The totals at `base_us` plus the later events. Traffic cannot hide a loss from these."""
    base_us: int = 0
    went_back: bool = False
    """Whether the store has reused an event's number since the last count."""

    def add_event(self, kind: str, messages: int, at_us: int, *, reuses_number: bool) -> None:
        """Raise the limits by an event, unless the count at `base_us` may have included it."""
        if at_us <= self.base_us:
            return
        self.went_back |= reuses_number
        if total := _TOTAL_OF_EVENT.get(kind):
            self.expected[total] = self.expected.get(total, 0) + messages

    def compare(self, counts: QueueCounts, *, caught_up: bool) -> Shortfall | None:
        """Record a count, and return a shortfall if the store has gone back in time."""
        totals = asdict(counts.totals)
        fall = {
            name: max(value, self.counted.get(name, 0), self.expected.get(name, 0)) - value
            for name, value in totals.items()
        }
        shortfall = None
        if self.went_back or any(fall.values()):
            arrived, left = (
                sum(fall[name] for name in set(kinds.values()))
                for kinds in (_ARRIVALS, _DEPARTURES)
            )
            # A surplus means that only the totals were lost, and the messages are still there.
            shortfall = Shortfall(max(0, arrived - left + min(0, counts.missing)), self.counted_us)
        # Lost events leave `expected` too low, so start again whenever the queue is at rest.
        if shortfall or not self.base_us or (caught_up and totals == self.counted):
            self.restart(counts)
        self.counted, self.counted_us = totals, counts.at_us
        return shortfall

    def restart(self, counts: QueueCounts) -> None:
        """Take a count as the base to which later events are added."""
        self.expected, self.base_us, self.went_back = asdict(counts.totals), counts.at_us, False


@dataclass(slots=True, kw_only=True)
class KnownDepth:
    """A lower limit for a RabbitMQ queue's arrivals. The field names are stored as JSON keys."""

    arrived: int = 0
    """The highest sum of ready and received messages so far, which was last seen at `seen_us`."""
    received: int = 0
    seen_us: int = 0
    short_since_us: int = 0

    def compare(self, depth: QueueDepth) -> Shortfall | None:
        """Record a depth, and return a shortfall if messages left that no consumer received."""
        arrived, shortfall = depth.ready + depth.received_before, None
        is_comparable = depth.untracked_until_us < self.seen_us and depth.received >= self.received
        if is_comparable and arrived < self.arrived:
            missing = self.arrived - depth.ready - depth.received
            if depth.prefetched_max is None or missing <= depth.prefetched_max:
                self.short_since_us = 0
                return None
            self.short_since_us = self.short_since_us or depth.at_us
            if depth.at_us - self.short_since_us < CONFIRM_US:
                return None
            shortfall = Shortfall(missing - depth.prefetched_max, self.seen_us)
        self.arrived, self.received = arrived, depth.received
        self.seen_us, self.short_since_us = depth.at_us, 0
        return shortfall
