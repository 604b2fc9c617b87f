"""Tracks which queues of a store the auditor has counted, and which it counts next.

To *count* a queue is to read its numbers of messages from the store during an audit pass. Each
queue has its own schedule, and the queues of a store share one time budget.

While all queues are idle, the auditor *rechecks* them instead of running passes: it reads their
numbers again, and only compares them with a *baseline*, the last count that a pass has checked.

Two clocks are in use. `now` and the times in `pending` and `counted` come from the database,
because they are saved with the verdict. The schedule and the budget use monotonic seconds.
"""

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
ROUND_TRIP_S: Final = 0.01
"""The first part of a count's duration, which is mostly waiting and puts no load on the store."""
ROUND_TRIP_COST_S: Final = 0.001
"""What the budget is charged for that part. This allows 100 small queues a second."""
COUNT_COST_MAX_S: Final = 0.75
"""The highest cost that the schedule sees, so that one stall cannot make the next count overdue."""
RECHECK_QUEUES_MAX: Final = 100
RECHECK_MESSAGES_MAX: Final = 100_000


@dataclass
class CountProgress:
    """One auditor's progress in counting the messages in each queue of one store."""

    counter: MessageCounter | DepthReader
    used: set[str]
    """The queues that have had messages. They are counted even if the store does not list them."""
    schedule: PollSchedule = field(default_factory=PollSchedule)
    budget: TimeBudget = field(default_factory=TimeBudget)
    pending: dict[str, float] = field(default_factory=dict)
    """The queues that have never been counted, and when each was found."""
    counted: dict[str, float] = field(default_factory=dict)
    """All other queues, and when each was last counted."""
    too_large: set[str] = field(default_factory=set)
    """The queues that have too many messages for an exact count."""
    error: str = ""
    """Why the store could not be read in the current pass, or "" if it could."""
    baselines: dict[str, QueueCounts] = field(default_factory=dict)
    """The last count of each queue, unless it showed events or a loss that are still unchecked."""
    _listed_names: list[str] = field(default_factory=list)
    _next_listing_at: float = 0.0

    def due(self, now: datetime, *, limit: int) -> list[str]:
        """Start a pass, and return the names of up to `limit` queues that it should count."""
        started = clock.monotonic()
        self.error = ""
        try:
            names = self._queue_names(started)
        except CoordinationError as error:
            self.fail(error)
            return []
        self._track_only(names, now)
        if not self.budget.allows(started):
            return []
        return self.schedule.due(names, started, limit=limit)

    def _queue_names(self, started: float) -> set[str]:
        """Return the names of all queues, after listing them again if that is due."""
        if started >= self._next_listing_at:
            self._listed_names = self.counter.names()
            pause_s = len(self._listed_names) // NAMES_LISTED_PER_S
            self._next_listing_at = started + pause_s
        return self.used.union(self._listed_names)

    def _track_only(self, names: set[str], now: datetime) -> None:
        """Drop the queues that are not in `names`, and add the new ones as pending."""
        self.counted = {name: at for name, at in self.counted.items() if name in names}
        self.baselines = {name: counts for name, counts in self.baselines.items() if name in names}
        uncounted = names - self.counted.keys()
        self.pending = {name: self.pending.get(name, now.timestamp()) for name in uncounted}

    def record_count(self, name: str, started: float, snapshot: object) -> None:
        """Charge the budget for a count that has just ended, and schedule the queue's next one.

        `snapshot` summarizes the result. A queue is counted more often while its snapshot changes.
        """
        ended = clock.monotonic()
        beyond_round_trip_s = max(0.0, ended - started - ROUND_TRIP_S)
        cost_s = ROUND_TRIP_COST_S + beyond_round_trip_s
        self.budget.spend(started=ended - cost_s, now=ended)
        capped_cost_s = min(cost_s, COUNT_COST_MAX_S)
        self.schedule.record_poll(name, ended, took_s=capped_cost_s, snapshot=snapshot)

    def can_recheck(self) -> bool:
        """Return whether every counted queue has a baseline, and rechecking them all is cheap."""
        if len(self.counted) > RECHECK_QUEUES_MAX:
            return False
        if any(name not in self.baselines for name in self.counted):
            return False
        messages = sum(self.baselines[name].held for name in self.counted)
        return messages <= RECHECK_MESSAGES_MAX

    def is_unchanged(self, now: datetime) -> bool:
        """Recheck the store: return whether it has the same queues, each equal to its baseline.

        Call this only if `can_recheck()`. Raises the store's errors.
        """
        names = self.used.union(self.counter.names())
        if names != self.counted.keys():
            return False
        for name in self.counted:
            assert not isinstance(self.counter, DepthReader)  # its queues have no baselines
            baseline = self.baselines[name]
            current = self.counter.count(name)
            if replace(current, at_us=baseline.at_us) != baseline:  # only the time may differ
                return False
            self.counted[name] = now.timestamp()
        return True

    def fail(self, error: CoordinationError) -> None:
        """Record why the store could not be read."""
        self.error = f"queues of {self.counter.alias} cannot be counted: {error}"

    def comparison(self, saved: Comparison, now: datetime) -> Comparison:
        """Return `saved`, the progress that is stored with the verdict, brought up to date.

        A `Comparison` describes rounds through all names. Queues are not counted in rounds, so the
        time from the oldest count to the newest stands for one.
        """
        if not self.counted:
            if self.error or self.pending:
                return saved.failed(self.error)
            return saved.advanced(now, count=0)  # without queues, the round is complete
        oldest_count_at = min(self.counted.values())
        newest_count_at = max(self.counted.values())
        is_round_complete = not self.pending
        return replace(
            saved,
            batch_at_s=newest_count_at,
            all_since_s=oldest_count_at if is_round_complete else saved.all_since_s,
            names=len(self.counted) + len(self.pending),
            round_s=newest_count_at - oldest_count_at,
            started_s=min([oldest_count_at, *self.pending.values()]),
            error=self.error,
        )
