"""Tracks which queues of a store the auditor has counted, and which it counts next.

To *count* a queue is to read its numbers of messages from the store during an audit pass. Each
queue has its own schedule, and the queues of a store share one time budget.
Dormant queues (see `poll_schedule`) and large `backlogs` are counted *rarely*.

While all queues are idle, the auditor *rechecks* them instead of running passes: it reads their
numbers again, and only compares them with a *baseline*, the last count that a pass has checked.

Two clocks are in use. `now` and the times in `pending` and `counted` come from the database,
because they are saved with the verdict. The schedule and the budget use monotonic seconds.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from typing import Final

from coordination.base.observer.guarantee_checks.comparisons import RECENT_S, Comparison, TimeBudget
from coordination.exceptions import CoordinationError
from coordination.queues.core.message_counts import QueueCounts
from coordination.queues.observe import backlogs
from coordination.queues.observe.checker import QueueAuditState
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
REPAIR_EVERY_S: Final = 8.0


@dataclass
class CountProgress:
    """One auditor's progress in counting the messages in each queue of one store."""

    counter: MessageCounter | DepthReader
    used: set[str]
    """The queues that have had messages. They are counted even if the store does not list them."""
    has_events: bool
    """Whether the auditor gets the store's events. Otherwise only a count finds a change."""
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
    _next_repair_at: float = 0.0
    _read_at_s: float = 0.0
    _backlogs: dict[str, QueueCounts] = field(default_factory=dict)
    """The last count of each large backlog."""
    _rare: set[str] = field(default_factory=set)
    """The queues whose last count may be old by design."""

    def due(self, now: datetime, *, limit: int) -> list[str]:
        """Start a pass, and return the names of up to `limit` queues that it should count."""
        started = clock.monotonic()
        self.error = ""
        try:
            names = self._queue_names(started)
        except CoordinationError as error:
            self.fail(error)
            return []
        try:
            self._repair_if_due()
        except CoordinationError as error:  # The counts can go on.
            self.fail(error)
        self._track_only(names, now)
        if not self.budget.allows(started):
            return []
        return self.schedule.due(names, started, limit=limit)

    def _repair_if_due(self) -> None:
        """Let the store repair its derived state, and count the repaired queues again."""
        now = clock.monotonic()
        if isinstance(self.counter, DepthReader) or now < self._next_repair_at:
            return
        self.schedule.note_changes(self.counter.repair(), now)
        self._next_repair_at = now + REPAIR_EVERY_S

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
        self._backlogs = {name: last for name, last in self._backlogs.items() if name in names}
        self._rare &= names
        uncounted = names - self.counted.keys()
        self.pending = {name: self.pending.get(name, now.timestamp()) for name in uncounted}

    def count_short(self, names: Sequence[str]) -> dict[str, QueueCounts]:
        """Count the short queues among `names` at once, if the store can. Raises its errors."""
        if isinstance(self.counter, DepthReader):
            return {}
        started = clock.monotonic()
        counts = self.counter.count_short([name for name in names if name not in self._backlogs])
        self.charge(started)
        return counts

    def count_if_needed(self, name: str, now: datetime) -> QueueCounts | None:
        """Count a queue, or return None if an estimate was enough. Raises the store's errors."""
        assert not isinstance(self.counter, DepthReader)
        if last := self._backlogs.get(name):
            estimate = self.counter.estimate(name)
            is_recent = self._has_changed_recently(name)
            if not backlogs.needs_count(last, estimate, has_changed_recently=is_recent):
                snapshot = estimate.totals, estimate.held
                self.schedule.record_poll(name, clock.monotonic(), took_s=0.0, snapshot=snapshot)
                self._read_at_s = now.timestamp()
                return None
        return self.counter.count(name)

    def charge(self, started: float) -> float:
        """Charge the budget for a read that has just ended. Return its cost for the schedule."""
        ended = clock.monotonic()
        beyond_round_trip_s = max(0.0, ended - started - ROUND_TRIP_S)
        cost_s = ROUND_TRIP_COST_S + beyond_round_trip_s
        self.budget.spend(started=ended - cost_s, now=ended)
        return min(cost_s, COUNT_COST_MAX_S)

    def record_count(
        self, counts: QueueCounts, state: QueueAuditState, now: datetime, *, cost_s: float
    ) -> None:
        """Record a count that was checked against `state`, and schedule the queue's next one."""
        name = counts.queue
        (self.too_large.discard if counts.exact else self.too_large.add)(name)
        is_explained = counts.missing == state.missing or not counts.exact
        self.baselines.pop(name, None)
        self._backlogs.pop(name, None)
        if is_explained and backlogs.is_large(counts):
            self._backlogs[name] = counts
        elif is_explained and counts.version <= state.version:
            self.baselines[name] = counts
        is_quiet = not counts.held or not self._has_changed_recently(name)
        self.schedule.record_poll(
            name,
            clock.monotonic(),
            took_s=cost_s,
            snapshot=(counts.totals, counts.held),
            may_sleep=self.has_events and is_quiet and name in self.baselines,
        )
        self._mark_counted(name, now)

    def record_depth(self, name: str, snapshot: object, now: datetime, *, cost_s: float) -> None:
        """Like `record_count`, for a `DepthReader`. `snapshot` is None if the read was unusable."""
        self.schedule.record_poll(name, clock.monotonic(), took_s=cost_s, snapshot=snapshot)
        if snapshot is not None:
            self._mark_counted(name, now)

    def _mark_counted(self, name: str, now: datetime) -> None:
        self.counted[name] = self._read_at_s = now.timestamp()
        self.pending.pop(name, None)
        self._rare.discard(name)

    def _has_changed_recently(self, name: str) -> bool:
        return self.schedule.unchanged_s(name, clock.monotonic()) < RECENT_S

    def note_rare_queues(self) -> None:
        """Record which queues are now counted rarely. Call this after the counts of a pass."""
        self._rare.update(self.schedule.rarely_polled(), self._backlogs)

    def count_all_soon(self) -> None:
        """Bring the next count of the rarely counted queues forward."""
        self.schedule.wake_all(clock.monotonic())
        self._backlogs.clear()

    def can_recheck(self) -> bool:
        """Return whether every counted queue has a baseline, and rechecking them all is cheap."""
        if self._rare or len(self.counted) > RECHECK_QUEUES_MAX:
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
        self._repair_if_due()
        short = self.count_short(list(names))
        for name in self.counted:
            assert not isinstance(self.counter, DepthReader)  # its queues have no baselines
            baseline = self.baselines[name]
            current = short.get(name) or self.counter.count(name)
            if replace(current, at_us=baseline.at_us) != baseline:  # only the time may differ
                return False
            self._mark_counted(name, now)
        return True

    def fail(self, error: CoordinationError) -> None:
        """Record why the store could not be read."""
        self.error = f"queues of {self.counter.alias} cannot be counted: {error}"

    def comparison(self, saved: Comparison, now: datetime) -> Comparison:
        """Return `saved`, the progress that is stored with the verdict, brought up to date.

        A `Comparison` describes rounds through all names. Queues are not counted in rounds, so the
        time from the oldest count to the newest stands for one. Rarely counted queues are left out.
        """
        if not self.counted:
            if self.error or self.pending:
                return saved.failed(self.error)
            return saved.advanced(now, count=0)  # without queues, the round is complete
        frequent = [at for name, at in self.counted.items() if name not in self._rare]
        oldest_count_at = min(frequent, default=self._read_at_s)
        started_s = min([oldest_count_at, *self.pending.values()])
        is_round_complete = not self.pending
        return replace(
            saved,
            batch_at_s=self._read_at_s,
            all_since_s=oldest_count_at if is_round_complete else saved.all_since_s,
            names=len(frequent) + len(self.pending),
            round_s=self._read_at_s - oldest_count_at,
            started_s=started_s,
            # These have delayed the round, so they extend its time limit.
            done=sum(self.counted[name] >= started_s for name in self._rare),
            error=self.error,
        )

    def slow_pass(self) -> Comparison | None:
        """Describe the rarely counted queues, if there are any."""
        times = [self.counted[name] for name in self._rare]
        if not times:
            return None
        return Comparison(
            self.counter.alias,
            first_due_s=min(times),
            batch_at_s=max(times),
            all_since_s=min(times),
            names=len(times),
            round_s=max(times) - min(times),
        )
