"""Builds the data of the summary by task name."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, Final

from django.http import QueryDict
from django.utils.translation import gettext_lazy as _

from coordination.connections.django_db.deadlines import statement_deadline
from coordination.django_tasks.configured_backends import TaskBackends
from coordination.django_tasks.core.run_summaries import TaskSummary, summarize
from coordination.django_tasks.operator.last_errors import read_last_errors
from coordination.django_tasks.operator.recent_runs import recent_runs

from ..database import query_timeout
from ..lists.sorting import SortColumn, SortOrder
from ..lists.summary_options import SummaryOptions
from ..package import reverse_page
from .links import list_query

_FIGURES: Final = {
    "failure_rate": _("Failure rate"),
    "failed_attempts": _("Failed attempts"),
    "runs": _("Runs"),
    "mean_ms": _("Mean duration"),
    "longest_ms": _("Longest duration"),
}
SORTS: Final = tuple(
    SortColumn(key=name, label=label, by=name, descending=True, css="r")
    for name, label in _FIGURES.items()
)


@dataclass(frozen=True, slots=True, kw_only=True)
class SummaryItem:
    """One line of the summary page."""

    summary: TaskSummary
    error: str
    error_url: str
    list_url: str
    """It ends with the filter, so that the template can add a term."""
    longest_url: str = ""

    @property
    def percent(self) -> str:
        """The failure rate as text. It is not rounded down to zero."""
        rate = self.summary.failure_rate
        if rate is None:
            return ""
        return "<1%" if self.summary.failed_attempts.value and rate < 1 / 100 else f"{rate:.0%}"


def summary_context(query: QueryDict, backends: TaskBackends) -> dict[str, Any]:
    """Return the page's template data for the URL's `range` and `sort`.

    Raises FilterError, QueryTimeoutError or DatabaseError.
    """
    options = SummaryOptions.parse(query, SORTS)
    since = datetime.now(UTC) - options.length
    tables = [_table(using, backends, since, options.order) for using in backends.databases]
    return options.controls("task-summary") | {"tables": tables}


def in_order(summaries: list[TaskSummary], order: SortOrder | None) -> list[TaskSummary]:
    """Return the summaries in the chosen order, or else as they are."""
    if order is None:
        return summaries
    figure = order.column.key
    return sorted(summaries, key=lambda each: getattr(each, figure) or 0, reverse=order.descending)


def _item(summary: TaskSummary, errors: dict[str, str], list_url: str) -> SummaryItem:
    failure_id = summary.last_failure_id
    return SummaryItem(
        summary=summary,
        error=errors.get(failure_id or "", ""),
        error_url=reverse_page("task-result", failure_id) if failure_id else "",
        list_url=list_url,
        longest_url=f"{list_url}&sort=-duration",
    )


def _table(
    using: str, backends: TaskBackends, since: datetime, order: SortOrder | None
) -> dict[str, Any]:
    with statement_deadline(using), query_timeout():
        runs, group_max = recent_runs(since, using=using)
        summaries = summarize(runs, group_max=group_max)
        failure_ids = [summary.last_failure_id for summary in summaries if summary.last_failure_id]
        errors = read_last_errors(failure_ids, using=using)
    items = [
        _item(
            summary,
            errors,
            reverse_page("task-results") + list_query(summary.task, using, backends),
        )
        for summary in in_order(summaries, order)
    ]
    is_capped = any(summary.runs.is_capped for summary in summaries)
    return {"database": using, "rows": items, "cap": group_max if is_capped else None}
