"""Tracks which queues of a store the auditor has counted, and which it counts next."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from datetime import datetime
from typing import Final

from coordination.exceptions import CoordinationError
from coordination.observing.guarantee_checks.comparisons import Comparison, TimeBudget
from coordination.queues.core.message_counts import QueueCounts
from coordination.queues.observe.poll_schedule import PollSchedule
from coordination.queues.stores.protocol import DepthReader, MessageCounter
from coordination.runtime import clock

NAMES_LISTED_PER_S: Final = 500
"""A store with more queues than this is asked for their names less often than once a second."""
ROUND_TRIP_S, ROUND_TRIP_COST_S = 0.01, 0.001
"""A count's first 10 ms are mostly waiting and cost 1 ms: that is 100 small queues a second."""
RECHECK_QUEUES_MAX, RECHECK_MESSAGES_MAX = 100, 100_000
COUNT_COST_MAX_S: Final = 0.75
"""A slower count delays its queue's next count no further, or one stall would make that overdue."""


@dataclass
class CountProgress:
    """One auditor's progress in counting the messages in each queue of one store."""

    counter: MessageCounter | DepthReader
    used: set[str]
    """The queues that have had messages. They are counted even if the store has forgotten them."""
    schedule: PollSchedule = field(default_factory=PollSchedule)
    budget: TimeBudget = field(default_factory=TimeBudget)
    pending: dict[str, float] = field(default_factory=dict)
    """When each queue that has not been counted yet was found, on the database's clock."""
    counted: dict[str, float] = field(default_factory=dict)
    """When each other queue was last counted."""
    too_large: set[str] = field(default_factory=set)
    error: str = ""
    checked: dict[str, QueueCounts] = field(default_factory=dict)
    """The last count of each queue, if it left the auditor with nothing to wait for."""
    _listed: list[str] = field(default_factory=list)
    _list_at: float = 0.0

    def due(self, now: datetime, *, limit: int) -> list[str]:
        """Return the names of the queues whose messages are due to be counted again."""
        started, self.error = clock.monotonic(), ""
        if started >= self._list_at:
            try:
                self._listed = self.counter.names()
            except CoordinationError as error:
                self.fail(error)
                return []
            self._list_at = started + len(self._listed) // NAMES_LISTED_PER_S
        names = self.used.union(self._listed)
        self.counted = {name: at for name, at in self.counted.items() if name in names}
        self.checked = {name: each for name, each in self.checked.items() if name in names}
        self.pending = {
            name: self.pending.get(name, now.timestamp()) for name in names - self.counted.keys()
        }
        return self.schedule.due(names, started, limit=limit) if self.budget.allows(started) else []

    def record_count(self, name: str, started: float, snapshot: object) -> None:
        """Charge for a count that has just ended, and schedule the queue's next one."""
        now = clock.monotonic()
        cost_s = ROUND_TRIP_COST_S + max(0.0, now - started - ROUND_TRIP_S)
        self.budget.spend(now - cost_s, now)
        self.schedule.record_poll(
            name, now, took_s=min(cost_s, COUNT_COST_MAX_S), snapshot=snapshot
        )

    def can_recheck(self) -> bool:
        """Return whether `is_unchanged` is cheap, and has a count to compare each queue with."""
        return (
            self.counted.keys() <= self.checked.keys()
            and len(self.counted) <= RECHECK_QUEUES_MAX
            and sum(self.checked[name].held for name in self.counted) <= RECHECK_MESSAGES_MAX
        )

    def is_unchanged(self, now: datetime) -> bool:
        """Count all queues, and return whether each is as it was. Raises the store's errors."""
        if self.used.union(self.counter.names()) != self.counted.keys():
            return False
        for name in self.counted:
            assert not isinstance(self.counter, DepthReader)
            known = self.checked[name]
            if replace(self.counter.count(name), at_us=known.at_us) != known:
                return False
            self.counted[name] = now.timestamp()
        return True

    def fail(self, error: CoordinationError) -> None:
        """Record why the store could not be read."""
        self.error = f"queues of {self.counter.alias} cannot be counted: {error}"

    def comparison(self, saved: Comparison, now: datetime) -> Comparison:
        """Return `saved` with the times of this auditor's oldest and newest counts."""
        if not self.counted:
            return (
                saved.failed(self.error) if self.error or self.pending else saved.advanced(now, 0)
            )
        oldest, newest = min(self.counted.values()), max(self.counted.values())
        return replace(
            saved,
            batch_at_s=newest,
            all_since_s=saved.all_since_s if self.pending else oldest,
            names=len(self.counted) + len(self.pending),
            round_s=newest - oldest,
            started_s=min([oldest, *self.pending.values()]),
            error=self.error,
        )
