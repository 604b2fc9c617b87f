"""Builds the data of the summary by name, and of the blocks' deadlocks."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final

from django.http import QueryDict
from django.utils.translation import gettext_lazy as _

from coordination.transactions.core.endings import CommitSummary, EndingCount
from coordination.transactions.endings import queries
from coordination.translatable import Text

from ..database import query_timeout
from ..event_log.freshness import read_freshness
from ..format.labels import WINDOWS
from ..lists.controls import ListAddress
from ..lists.filters import FilterTerm, RowFilter
from ..lists.sorting import SortColumn
from ..lists.summary_options import SummaryOptions
from ..overview.transaction_rates import read_rates
from ..overview.unused_pages import has_only_blocks
from ..package import reverse_page

LINES_MAX: Final = 200
TOP_ERRORS: Final = 3
_FIGURES: Final = {
    "failure_rate": _("Failure rate"),
    "failed": _("Failed"),
    "refused": _("Declined"),
    "done": _("Committed"),
    "mean_ms": _("Mean duration"),
    "longest_ms": _("Longest duration"),
}
_SORTS: Final = tuple(
    SortColumn(key=name, label=label, by=name, descending=True, css="r")
    for name, label in _FIGURES.items()
)


@dataclass(frozen=True, slots=True, kw_only=True)
class CommitSummaryItem:
    """One line of the summary page."""

    summary: CommitSummary
    errors: Sequence[EndingCount]

    @property
    def has_more_errors(self) -> bool:
        """Whether the line leaves errors out."""
        return len(self.errors) < len(self.summary.errors)

    @property
    def percent(self) -> str:
        """The failure rate as text. It is not rounded down to zero."""
        rate = self.summary.failure_rate
        return "<1%" if 0 < rate < 1 / 100 else f"{rate:.0%}"

    @property
    def list_url(self) -> str:
        """The list of this name's recorded transactions."""
        term = FilterTerm(key="name", values=(self.summary.name,))
        return ListAddress(path=reverse_page("transactions")).filtered(RowFilter(terms=(term,)))


@dataclass(frozen=True, slots=True, kw_only=True)
class ApplyTimeRow:
    """The transactions whose branches took a similar time to apply the decision."""

    label: Text
    count: int
    percent: int


def summary_context(query: QueryDict) -> dict[str, Any]:
    """Return the page's template data for the URL's `range`, `sort` and `name`.

    Raises FilterError, QueryTimeoutError or DatabaseError.
    """
    options = SummaryOptions.parse(query, _SORTS)
    name = query.get("name", "")
    with query_timeout():
        found = queries.summaries(int(options.length.total_seconds()))
    summaries = [summary for summary in found.rows if not name or summary.name == name]
    if (order := options.order) is not None:
        figure = order.column.key
        summaries.sort(key=lambda summary: getattr(summary, figure) or 0, reverse=order.descending)
    errors_max = LINES_MAX if name else TOP_ERRORS
    filters = {"name": name} if name else {}
    return options.controls("commit-summary", **filters) | {
        "name": name,
        "range_key": options.range_key,
        "rows": [
            CommitSummaryItem(summary=summary, errors=_latest_first(summary)[:errors_max])
            for summary in summaries[:LINES_MAX]
        ],
        "is_capped": found.is_capped or len(summaries) > LINES_MAX,
        "apply_times": [] if name or has_only_blocks() else _read_apply_times(),
    }


def _latest_first(summary: CommitSummary) -> list[EndingCount]:
    """Return the error that the overview shows, and then the others by frequency."""
    latest = summary.latest_failure
    return sorted(summary.errors, key=lambda error: error is not latest)


def _read_apply_times() -> list[ApplyTimeRow]:
    """Return the histogram of the last five minutes, or no rows if no transaction finished."""
    as_of_ms = read_freshness().as_of_ms
    with query_timeout() as using:
        rates = read_rates(using, as_of_ms)
    counts = [sum(rate.windows[index] for rate in rates) for index in range(len(WINDOWS))]
    if not (total := sum(counts)):
        return []
    return [
        ApplyTimeRow(label=label, count=count, percent=round(100 * count / total))
        for label, count in zip(WINDOWS.values(), counts, strict=True)
    ]
