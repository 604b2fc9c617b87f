"""Finds tasks by state, name and enqueue time, at a cost that does not grow with the table.

That needs PostgreSQL's indexes. Other databases get plain conditions.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from typing import Any, Final

from django.db.models import Q, QuerySet
from django.utils import timezone

from coordination.base.admin.windows import COUNT_MAX, Coverage, RowWindow, up_to_cap
from coordination.connections.django_db.database import is_postgresql
from coordination.django_tasks.indexes import TaskStage, due_ranges
from coordination.django_tasks.operator import index_scans
from coordination.django_tasks.operator.index_scans import Sql, found_by, limited, union, values_of
from coordination.django_tasks.operator.states import STATE_LABELS, in_states, listed_tasks
from coordination.runtime.datetimes import for_database

ALL_STATES: Final = frozenset(STATE_LABELS)
_STATES_BY_STAGE: Final = {
    TaskStage.IMMEDIATE: {"waiting"},
    TaskStage.DEFERRED: {"waiting", "scheduled"},
    TaskStage.RETRYING: {"retrying"},
    TaskStage.RUNNING: {"running", "retrying", "failed"},
    TaskStage.FAILED: {"failed"},
    TaskStage.CANCELLED: {"cancelled"},
    TaskStage.SUCCESSFUL: {"successful"},
}
_COUNT: Final = "SELECT count(*) FROM ({}) scan"


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskScope:
    """The part of a filter that indexes serve. Its conditions apply to `listed_tasks()`."""

    using: str
    states: frozenset[str] = ALL_STATES
    names: frozenset[str] | None = None
    """The dotted paths of the tasks, or None for any."""
    since: datetime | None = None
    until: datetime | None = None
    """Both times are aware and inclusive."""

    @property
    def is_by_time_alone(self) -> bool:
        """Whether the scope has every state and name."""
        return self.states == ALL_STATES and self.names is None

    def within(self, states: Iterable[str]) -> TaskScope:
        """Return the part of the scope that is in one of these states."""
        return replace(self, states=self.states.intersection(states))

    def named(self, names: Iterable[str]) -> TaskScope:
        """Return the part of the scope that has one of these names."""
        wanted = frozenset(names)
        return replace(self, names=wanted if self.names is None else wanted & self.names)

    def not_before(self, moment: datetime) -> TaskScope:
        """Return the part of the scope that was enqueued at this time or later."""
        return replace(self, since=max(moment, self.since or moment))

    def not_after(self, moment: datetime) -> TaskScope:
        """Return the part of the scope that was enqueued at this time or earlier."""
        return replace(self, until=min(moment, self.until or moment))

    def everything(self) -> Q:
        """Return the condition for all tasks in the scope. It may read the whole table."""
        if not self.states:
            return Q(pk__in=[])
        condition = self._enqueued("gte", self.since) & self._enqueued("lte", self.until)
        if self.states != ALL_STATES:
            condition &= in_states(self.states, using=self.using)
        if self.names is not None:
            condition &= Q(task__in=self.names)
        return condition

    def first(self, count: int, *, oldest: bool = False, beyond: Q | None = None) -> Q:
        """Return a condition for at least the `count` newest or oldest tasks. The caller sorts.

        Args:
            beyond: Leaves out the tasks of earlier pages.
        """
        if self.is_by_time_alone or not self._can_scan:
            return self.everything()
        scans = self._scans(oldest=oldest, beyond=beyond or Q())
        return found_by(union(self._start_of(scan, count, oldest=oldest) for scan in scans))

    def cover(self, window: RowWindow) -> Coverage:
        """Return a window of the newest tasks. Its condition includes that of the scope.

        Each stage has a window of its own, or successful tasks would hide the few failed ones.
        """
        count = window.rows
        if count is None or not self._can_scan:
            return Coverage(condition=self.everything())
        scans = list(self._scans(oldest=False, beyond=Q()))
        if_cut = "SELECT min(enqueued_at) FROM ({}) scan HAVING count(*) > %s"
        cuts = [self._start_of(scan, count + 1).inside(if_cut, count) for scan in scans]
        return Coverage(
            window=window,
            start=max(filter(None, values_of(cuts, self.using)), default=None),
            condition=found_by(union(self._start_of(scan, count) for scan in scans)),
        )

    @property
    def _can_scan(self) -> bool:
        is_empty = not self.states or self.names == frozenset()
        return is_postgresql(self.using) and not is_empty

    def _enqueued(self, lookup: str, bound: datetime | None) -> Q:
        if bound is None:
            return Q()
        return Q((f"enqueued_at__{lookup}", for_database(bound, using=self.using)))

    def _scans(self, *, oldest: bool, beyond: Q) -> Iterator[QuerySet[Any]]:
        """Yield queries that together have the scope's tasks, but run past the end of its time."""
        start = self._enqueued("gte", self.since) if oldest else self._enqueued("lte", self.until)
        tasks = listed_tasks(self.using).filter(start, beyond)
        for stage, states in _STATES_BY_STAGE.items():
            wanted = states & self.states
            if wanted == states:
                yield from self._stage_scans(tasks, stage)
            elif wanted and stage is TaskStage.DEFERRED:
                yield from self._deferred_scans(tasks, is_due="waiting" in wanted)
            elif wanted:
                yield from self._stage_scans(tasks.filter(state__in=wanted), stage)

    def _stage_scans(self, tasks: QuerySet[Any], stage: TaskStage) -> list[QuerySet[Any]]:
        if self.names is None:
            return [index_scans.by_stage(tasks, stage)]
        return [index_scans.by_name(tasks, name, stage) for name in self.names]

    def _deferred_scans(self, tasks: QuerySet[Any], *, is_due: bool) -> Iterator[QuerySet[Any]]:
        """Find a few tasks by their due time and sort them. Read many in the list's order."""
        for due_range in _due_ranges(is_due=is_due):
            by_due = index_scans.by_due(tasks.model.objects.using(self.using), due_range)
            (count,) = values_of([limited(by_due, COUNT_MAX).inside(_COUNT)], self.using)
            if count == COUNT_MAX:
                in_range = tasks.filter(index_scans.condition(due_range))
                yield from self._stage_scans(in_range, TaskStage.DEFERRED)
                continue
            has_name = Q() if self.names is None else Q(task__in=self.names)
            few = tasks.filter(found_by(limited(by_due, sys.maxsize)), has_name)
            yield few.order_by("-enqueued_at")

    def _start_of(self, scan: QuerySet[Any], count: int, *, oldest: bool = False) -> Sql:
        rows = limited(scan.reverse() if oldest else scan, count, with_ties=True)
        # Inside the scan, this bound would not end it, but keep it from reaching its limit.
        if oldest and self.until:
            return rows.inside("SELECT * FROM ({}) scan WHERE enqueued_at <= %s", self.until)
        if not oldest and self.since:
            return rows.inside("SELECT * FROM ({}) scan WHERE enqueued_at >= %s", self.since)
        return rows


def count_by_state(using: str) -> dict[str, int]:
    """Count the tasks in each state, to just above `COUNT_MAX`."""
    tasks = listed_tasks(using)
    if not is_postgresql(using):
        return {
            state: up_to_cap(tasks.filter(in_states([state], using=using))).count()
            for state in STATE_LABELS
        }
    scans = [(state, scan) for state in STATE_LABELS for scan in _unordered_scans(tasks, state)]
    subtotals = values_of((limited(scan, COUNT_MAX + 1).inside(_COUNT) for _, scan in scans), using)
    counts = dict.fromkeys(STATE_LABELS, 0)
    for (state, _), count in zip(scans, subtotals, strict=True):
        counts[state] = min(counts[state] + count, COUNT_MAX + 1)
    return counts


def _unordered_scans(tasks: QuerySet[Any], state: str) -> Iterator[QuerySet[Any]]:
    for stage, states in _STATES_BY_STAGE.items():
        if states == {state}:
            yield index_scans.by_stage(tasks, stage)
        elif state in states and stage is TaskStage.DEFERRED:
            for due_range in _due_ranges(is_due=state == "waiting"):
                yield index_scans.by_due(tasks, due_range)
        elif state in states:
            yield index_scans.by_stage(tasks.filter(state=state), stage)


def _due_ranges(*, is_due: bool) -> list[str]:
    return due_ranges(datetime.now(UTC), timezone.get_default_timezone(), is_due=is_due)
