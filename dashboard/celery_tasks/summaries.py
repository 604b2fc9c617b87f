"""Sums up the recent runs of Celery tasks, for the summary page and the overview."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final

from django.http import QueryDict

from coordination.celery_outbox.core.states import CeleryState
from coordination.celery_outbox.operator import recent_runs
from coordination.django_tasks.core.run_summaries import RunCount, TaskRun, TaskSummary, summarize

from ..lists.conditions import time_at
from ..lists.controls import ListAddress
from ..lists.filters import FilterTerm, RowFilter
from ..lists.summary_options import SummaryOptions
from ..package import reverse_page
from ..task_results.summaries import SORTS, SummaryItem, in_order
from .rows import task_path
from .table import read_each

_AS_TASK_RUN: Final[dict[str, tuple[str, str]]] = {
    CeleryState.RUNNING: ("RUNNING", "running"),
    CeleryState.SUCCEEDED: ("SUCCESSFUL", "successful"),
    CeleryState.RETRIED: ("FAILED", "retrying"),
    CeleryState.FAILED: ("FAILED", "failed"),
}
"""The status and state of a Django task that a message in this state counts as."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CeleryActivity:
    """The recent rows of all databases."""

    rows: list[Any]
    capped_states: set[str]
    complete_from_us: int
    unreadable: list[str]

    def count(self, *states: str) -> RunCount:
        """Return the number of rows in these states."""
        by_state = Counter(row.state for row in self.rows)
        is_capped = not self.capped_states.isdisjoint(states)
        return RunCount(sum(by_state[state] for state in states), is_capped)

    @property
    def resent(self) -> int:
        """The number of messages that were repeated because a broker or worker had lost them."""
        is_repeated = (row.losses or row.crashes for row in self.rows if row.state != "lost")
        return sum(map(bool, is_repeated))

    @property
    def last_errors(self) -> dict[str, str]:
        """The class of each name's latest exception."""
        failures = [row for row in self.rows if row.state in ("failed", "retried")]
        return {row.task: row.error for row in sorted(failures, key=lambda row: row.ended_us)}

    def summaries(self) -> list[TaskSummary]:
        """Return the summary of each name, worst first. Each message counts as a run."""
        runs = [_to_run(row) for row in self.rows if row.state in _AS_TASK_RUN]
        # Comparing a day's failures with the last minute's successes would overstate the rate.
        start = time_at(us=self.complete_from_us)
        comparable = summarize(
            (run for run in runs if run.changed_at >= start), group_max=len(runs)
        )
        rates = {summary.task: summary.failure_rate for summary in comparable}
        found = [
            replace(self._with_caps(summary), failure_rate=rates.get(summary.task))
            for summary in summarize(runs, group_max=len(runs))
        ]
        return sorted(
            found, key=lambda each: (not each.is_mostly_failing, -each.failed_attempts[0])
        )

    def _with_caps(self, summary: TaskSummary) -> TaskSummary:
        def capped(count: RunCount, *states: str) -> RunCount:
            return count._replace(is_capped=not self.capped_states.isdisjoint(states))

        return replace(
            summary,
            runs=capped(summary.runs, *_AS_TASK_RUN),
            running=capped(summary.running, "running"),
            retrying=capped(summary.retrying, "retried"),
            failed=capped(summary.failed, "failed"),
            failed_attempts=capped(summary.failed_attempts, "failed", "retried"),
        )


def read_activity(period_s: float) -> CeleryActivity:
    """Read the latest rows of every database. Raises QueryTimeoutError."""
    results = read_each(partial(recent_runs.recent_messages, period_s=period_s))
    found = results.found.values()
    return CeleryActivity(
        rows=[row for recent in found for row in recent.rows],
        capped_states={state for recent in found for state in recent.capped_states},
        complete_from_us=max((recent.complete_from_us for recent in found), default=0),
        unreadable=list(results.errors),
    )


def summary_context(query: QueryDict) -> dict[str, Any]:
    """Return the page's template data. Raises FilterError or QueryTimeoutError."""
    options = SummaryOptions.parse(query, SORTS)
    activity = read_activity(options.length.total_seconds())
    errors, address = activity.last_errors, ListAddress(path=reverse_page("celery-tasks"))
    items = [
        SummaryItem(
            summary=summary,
            error=errors.get(summary.task, ""),
            error_url=address.path + task_path(summary.last_failure_id or ""),
            list_url=address.filtered(
                RowFilter(terms=(FilterTerm(key="task", values=(summary.task,)),))
            ),
        )
        for summary in in_order(activity.summaries(), options.order)
    ]
    is_capped = not activity.capped_states.isdisjoint(_AS_TASK_RUN)
    table = {"rows": items, "cap": recent_runs.STATE_ROWS if is_capped else None}
    context = {"tables": [table], "unreadable": activity.unreadable}
    return options.controls("celery-summary") | context


def _to_run(row: Any) -> TaskRun:
    status, state = _AS_TASK_RUN[row.state]
    return TaskRun(
        id=row.task_id,
        task=row.task,
        status=status,
        state=state,
        attempts=1,
        attempted_at=time_at(us=row.started_us) if row.started_us else None,
        changed_at=time_at(us=row.ended_us or row.started_us),
    )
