"""Lets the database add up the runs that have ended in a period, from a limited number of rows."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Any, Final, NamedTuple

from django.db import connections

from coordination import conf
from coordination.celery_outbox.core.loss_rules import NEVER
from coordination.celery_outbox.core.run_tallies import Period, RunTally
from coordination.celery_outbox.core.states import CeleryState
from coordination.celery_outbox.operator.samples import by_due
from coordination.celery_outbox.row_sql import COPY_US, TABLE, UNREPORTED_US

_SLACK_US: Final = 1_000_000
"""A worker whose clock is ahead can end a run before its ETA, from which a resent row is kept."""
_WAIT: Final = """
CASE WHEN started_us <= created_us OR started_us <= eta_us THEN 0
    WHEN eta_us > created_us THEN started_us - eta_us ELSE started_us - created_us END"""
_RUN: Final = "CASE WHEN started_us BETWEEN 1 AND ended_us THEN ended_us - started_us ELSE 0 END"
# Only the order with a limit makes the database keep to the index, whatever its statistics say.
_TALLY: Final = f"""
SELECT name, start_us, is_counted, min(due_us), max(failure), count(*), sum(is_resent),
    sum(has_started), sum(run_us), max(run_us), sum(wait_us), max(wait_us)
FROM (
    SELECT {{name}} AS name, {{start}} AS start_us, {{failure}} AS failure, due_us,
        CASE WHEN {{condition}} THEN 1 ELSE 0 END AS is_counted,
        CASE WHEN losses > 0 OR crashes > 0 THEN 1 ELSE 0 END AS is_resent,
        CASE WHEN started_us > 0 THEN 1 ELSE 0 END AS has_started,
        {_RUN} AS run_us, {_WAIT} AS wait_us
    FROM {TABLE}
    WHERE node = %(node)s AND state = %(state)s AND due_us >= %(first)s AND due_us < %(last)s
    ORDER BY due_us DESC LIMIT %(limit)s) part
GROUP BY name, start_us, is_counted"""
# Any other discarded row has ended with its discard.
_HAD_FAILED: Final = f"error <> '' AND eta_us <= ended_us AND due_us - ended_us > {COPY_US}"


class RunGroup(NamedTuple):
    """The runs that share a tally."""

    name: str
    """Of their task, or of their queue."""
    state: str
    start_us: int = 0
    """The start of the step of time in which they have ended, if they are grouped by that."""


class TalliedRuns(NamedTuple):
    """The tallies of a period. A group may have several."""

    tallies: list[tuple[RunGroup, RunTally]]
    complete_from_us: int = 0
    """Earlier runs may be missing, because of the limit. It is 0 if none is."""

    def only(self, state: str) -> TalliedRuns:
        """Return the tallies of one state."""
        return self._replace(tallies=[each for each in self.tallies if each[0].state == state])


def join(parts: Iterable[TalliedRuns]) -> TalliedRuns:
    """Return the tallies of several states, periods or databases together."""
    found = list(parts)
    return TalliedRuns(
        tallies=[tally for part in found for tally in part.tallies],
        complete_from_us=max((part.complete_from_us for part in found), default=0),
    )


class _DueRange(NamedTuple):
    """A part of the index on `due_us`, and the condition for its rows that count."""

    due: Period
    condition: str
    kept_us: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class EndedRuns:
    """The queries of one look at one database. They raise `DATABASE_ERRORS`."""

    using: str
    now_us: int
    column: str = "task"
    step_us: int = 0
    _retentions: dict[CeleryState, list[int]] = field(default_factory=dict)

    def tally(self, states: Iterable[CeleryState], period: Period, *, limit: int) -> TalliedRuns:
        """Add up the latest runs of a period, from `limit` rows of each state and retention."""
        return join(
            self._tally(state, part, limit)
            for state in states
            for part in self._due_ranges(state, period)
        )

    def tally_running(self, *, limit: int) -> TalliedRuns:
        """Add up the runs that have not ended."""
        return self._tally(CeleryState.RUNNING, _DueRange(Period(0, NEVER), "1 = 1"), limit)

    def count(self, state: CeleryState, period: Period, *, limit: int) -> int:
        """Count the rows that `tally` would read. Reads only the index."""
        rows = by_due(self.using, state).values("due_us")
        return sum(
            rows.filter(due_us__gte=part.due.from_us, due_us__lt=part.due.until_us)[:limit].count()
            for part in self._due_ranges(state, period)
        )

    def end_of_first(self, count: int, states: Iterable[CeleryState], period: Period) -> int | None:
        """Return a time by which `count` rows of one state had ended. Reads only the index."""
        ends_us = []
        for state in states:
            for part in self._due_ranges(state, period):
                last_us = period.until_us + part.kept_us
                rows = by_due(self.using, state).filter(due_us__gte=part.due.from_us)
                due = rows.filter(due_us__lt=last_us).values_list("due_us", flat=True)
                ends_us += [due_us - part.kept_us + 1 for due_us in due[count - 1 : count]]
        return min(ends_us, default=None)

    def _due_ranges(self, state: CeleryState, period: Period) -> Iterator[_DueRange]:
        """No index has `ended_us`, but a row is due at one of a few fixed times after its end."""
        has_ended = f"ended_us >= {period.from_us} AND ended_us < {period.until_us}"
        if state is CeleryState.DISCARDED:  # It is kept from its discard, which came after its end.
            due = Period(period.from_us + COPY_US, UNREPORTED_US)
            yield _DueRange(due, f"{has_ended} AND {_HAD_FAILED}", COPY_US)
            return
        for kept_us, next_us in pairwise([*self._retentions_us(state), NEVER]):
            # The ranges may overlap, but each row counts in only one.
            is_kept = f"due_us - ended_us >= {kept_us} AND due_us - ended_us < {next_us}"
            slack_us = _SLACK_US if kept_us >= COPY_US else 0
            due = Period(period.from_us + kept_us, period.until_us + kept_us + slack_us)
            yield _DueRange(due, f"{has_ended} AND {is_kept}", kept_us)

    def _retentions_us(self, state: CeleryState) -> list[int]:
        """Return for how long rows are kept, also those that have ended under earlier settings."""
        if state not in self._retentions:
            settings = conf.current()
            ttl_us = settings.op_id_ttl_ms * 1000
            candidates = [ttl_us, max(ttl_us, COPY_US)]
            if settings.celery_failed_ttl_ms:  # a repeated run of any state is kept as long
                candidates.append(settings.celery_failed_ttl_ms * 1000)
            rows = by_due(self.using, state).values_list("due_us", "ended_us")
            later = rows.filter(due_us__gt=self.now_us + ttl_us + _SLACK_US)
            candidates += [due_us - ended_us for due_us, ended_us in (*rows[:1], *later[:1])]
            self._retentions[state] = sorted(set(candidates))
        return self._retentions[state]

    def _tally(self, state: CeleryState, part: _DueRange, limit: int) -> TalliedRuns:
        step = self.step_us
        sql = _TALLY.format(
            name=self.column,
            start=f"ended_us - ended_us %% {step}" if step else "0",
            failure=self._failure_text(state),
            condition=part.condition,
        )
        params: dict[str, Any] = {
            "node": conf.current().node,
            "state": state.value,
            "first": part.due.from_us,
            "last": part.due.until_us,
            "limit": limit + 1,
        }
        with connections[self.using].cursor() as cursor:
            cursor.execute(sql, params)
            groups = [_StoredGroup._make((*row[:5], row[5:])) for row in cursor.fetchall()]
        tallies = [
            (RunGroup(group.name, state.value, group.start_us), group.tally)
            for group in groups
            if group.is_counted
        ]
        if sum(group.tally.runs for group in groups) <= limit:
            return TalliedRuns(tallies)
        cut_us = min(group.first_due_us for group in groups) - part.kept_us + 1
        return TalliedRuns(tallies, min(cut_us, self.now_us))

    def _failure_text(self, state: CeleryState) -> str:
        """Return SQL for a text whose maximum describes the latest failure."""
        if state in (CeleryState.SUCCEEDED, CeleryState.RUNNING):
            return "''"
        parts = ("ended_us", "'|'", "error", "'|'", "task_id")
        is_mysql = connections[self.using].vendor == "mysql"
        return f"CONCAT({', '.join(parts)})" if is_mysql else " || ".join(parts)


class _StoredGroup(NamedTuple):
    """A row of `_TALLY`."""

    name: str
    start_us: int
    is_counted: int
    first_due_us: int
    failure: str
    sums: tuple[Any, ...]

    @property
    def tally(self) -> RunTally:
        sums: list[Any] = [int(value) for value in self.sums]
        if not self.failure:
            return RunTally(*sums)
        ended_us, error, task_id = self.failure.split("|", 2)
        return RunTally(*sums)._replace(
            last_failure_us=int(ended_us), last_error=error, last_failure_id=task_id
        )
