"""Sums up the recent runs of Celery tasks, for the summary page and the overview."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from typing import Any, Final

from django.http import QueryDict
from django.utils.translation import gettext_lazy as _

from coordination.celery_outbox.core import run_tallies
from coordination.celery_outbox.core.run_tallies import OUTCOMES, RunTally
from coordination.celery_outbox.core.states import CeleryState
from coordination.celery_outbox.operator import ended_runs, recent_runs, rollups
from coordination.celery_outbox.operator.ended_runs import TalliedRuns
from coordination.celery_outbox.operator.recent_runs import RUNNING
from coordination.django_tasks.core.run_summaries import RunCount, TaskSummary, worst_first

from ..lists.conditions import time_at
from ..lists.controls import ListAddress
from ..lists.filters import FilterTerm, RowFilter
from ..lists.sorting import SortColumn
from ..lists.summary_options import SummaryOptions
from ..package import reverse_page
from ..task_results.summaries import SORTS, SummaryItem, in_order
from .rows import task_path
from .table import read_each

_WAITS: Final = {"mean_wait_ms": _("Mean wait"), "longest_wait_ms": _("Longest wait")}
_SORTS: Final = SORTS + tuple(
    SortColumn(key=name, label=label, by=name, descending=True, css="r")
    for name, label in _WAITS.items()
)
_FAILURES: Final = OUTCOMES["failure"]
_ENDED: Final = (CeleryState.SUCCEEDED, *_FAILURES)
RUN_STATES: Final = (*_ENDED, CeleryState.RUNNING)
_STATES: Final = OUTCOMES | {RUNNING: (CeleryState.RUNNING,)}

_ByState = Mapping[str, RunTally]


@dataclass(frozen=True, slots=True, kw_only=True)
class CeleryActivity:
    """The recent runs of all databases. Each message counts as a run."""

    tallies: Mapping[str, _ByState]
    """By task name."""
    capped_states: set[str]
    complete_from_us: int
    """Runs that have ended earlier may be missing. It is 0 if none is."""
    unreadable: list[str]
    comparable: Mapping[str, _ByState]
    """The tallies since `complete_from_us`."""

    def count(self, *states: str) -> RunCount:
        """Return the number of runs in these states."""
        runs = sum(_sum(by_state, *states).runs for by_state in self.tallies.values())
        return RunCount(runs, not self.capped_states.isdisjoint(states))

    @property
    def resent(self) -> int:
        """The number of runs that were repeated because a broker or worker had lost them."""
        return sum(_sum(by_state, *RUN_STATES).resent for by_state in self.tallies.values())

    def last_error(self, task: str) -> str:
        """Return the class of a name's latest exception."""
        return _sum(self.tallies[task], *_FAILURES).last_error

    def summaries(self) -> list[TaskSummary]:
        """Return the summary of each name, worst first."""
        return worst_first(self._summary(task) for task in sorted(self.tallies))

    def _summary(self, task: str) -> TaskSummary:
        by_state = self.tallies[task]

        def count(*states: str) -> RunCount:
            is_capped = not self.capped_states.isdisjoint(states)
            return RunCount(_sum(by_state, *states).runs, is_capped)

        ended, started = _sum(by_state, *_ENDED), _sum(by_state, *RUN_STATES)
        failed_us = ended.last_failure_us
        return TaskSummary(
            task=task,
            runs=count(*RUN_STATES),
            running=count(CeleryState.RUNNING),
            retrying=count(CeleryState.RETRIED),
            failed=count(CeleryState.FAILED),
            failed_attempts=count(*_FAILURES),
            failure_rate=_failure_rate(self.comparable.get(task, {})),
            mean_ms=_to_ms(ended.run_us // max(ended.started, 1), ended),
            longest_ms=_to_ms(ended.longest_run_us, ended),
            mean_wait_ms=_to_ms(started.wait_us // max(started.started, 1), started),
            longest_wait_ms=_to_ms(started.longest_wait_us, started),
            last_failure_id=ended.last_failure_id or None,
            last_failure_at=time_at(us=failed_us) if failed_us else None,
        )


def _sum(by_state: _ByState, *states: str) -> RunTally:
    return run_tallies.add_up(by_state[state] for state in states if state in by_state)


def _to_ms(us: int, tally: RunTally) -> int | None:
    return us // 1000 if tally.started else None


def _failure_rate(by_state: _ByState) -> float | None:
    ended = _sum(by_state, *_ENDED).runs
    return _sum(by_state, *_FAILURES).runs / ended if ended else None


def read_activity(period_s: float, *, limit: int) -> CeleryActivity:
    """Add up the runs of every database, from `limit` rows at most. Raises QueryTimeoutError."""
    period_us = round(period_s * 1_000_000)
    found, unreadable = _read_runs(period_us, limit)
    tallies = comparable = _by_task(found)
    complete_from_us = max(found[outcome].complete_from_us for outcome in OUTCOMES)
    if complete_from_us:
        # Comparing a day's failures with the last minute's successes would overstate the rate.
        comparable = _by_task(_read_runs(period_us, limit, complete_from_us)[0])
    capped = [kind for kind, runs in found.items() if runs.complete_from_us]
    return CeleryActivity(
        tallies=tallies,
        comparable=comparable,
        capped_states={state for kind in capped for state in _STATES[kind]},
        complete_from_us=complete_from_us,
        unreadable=unreadable,
    )


def _read_runs(
    period_us: int, limit: int, not_before_us: int = 0
) -> tuple[dict[str, TalliedRuns], list[str]]:
    read = partial(
        recent_runs.recent_runs, period_us=period_us, limit=limit, not_before_us=not_before_us
    )
    results = read_each(read)
    found = results.found.values()
    runs = {kind: ended_runs.join(each[kind] for each in found) for kind in _STATES}
    return runs, list(results.errors)


def _by_task(found: Mapping[str, TalliedRuns]) -> dict[str, dict[str, RunTally]]:
    by_task: dict[str, dict[str, RunTally]] = defaultdict(dict)
    for group, tally in run_tallies.by_key(ended_runs.join(found.values()).tallies).items():
        by_task[group.name][group.state] = tally
    return dict(by_task)


def summary_context(query: QueryDict) -> dict[str, Any]:
    """Return the page's template data. Raises FilterError or QueryTimeoutError."""
    covered = timedelta(microseconds=rollups.covered_us())
    options = SummaryOptions.parse(query, _SORTS, longest=covered)
    activity = read_activity(options.length.total_seconds(), limit=recent_runs.SUMMARY_ROWS)
    address = ListAddress(path=reverse_page("celery-tasks"))
    items = [
        SummaryItem(
            summary=summary,
            error=activity.last_error(summary.task),
            error_url=address.path + task_path(summary.last_failure_id or ""),
            list_url=address.filtered(
                RowFilter(terms=(FilterTerm(key="task", values=(summary.task,)),))
            ),
        )
        for summary in in_order(activity.summaries(), options.order)
    ]
    table = {"rows": items, "cap": recent_runs.SUMMARY_ROWS if activity.capped_states else None}
    return options.controls("celery-summary") | {
        "tables": [table],
        "unreadable": activity.unreadable,
        "complete_from_ms": activity.complete_from_us // 1000,
        "is_shortened": options.is_shortened,
    }
