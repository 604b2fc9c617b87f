"""Run an action on each selected row of a list, and render the result of each."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from django.http import HttpRequest, HttpResponse
from django.utils.translation import gettext as _

from coordination.base.admin import result_messages
from coordination.exceptions import CoordinationError
from coordination.runtime.clock import monotonic
from coordination.security.audit.actions import EntryStatus
from coordination.security.audit.results import ActionResult
from coordination.translatable import Text

from ..format.action_results import result_badge
from ..package import reverse_page
from ..web.page import render_page

TIME_LIMIT_S: Final = 20
"""A bulk action starts no further rows after this long, to respond before a proxy times out."""
_GROUPS: Final = ("failed", "skipped", "done")


@dataclass(frozen=True, slots=True, kw_only=True)
class RowAction:
    """The part of a bulk action that applies to one row that the operator selected in a list."""

    name: str
    url: str
    """The row's page, or an empty string if it has none."""
    run: Callable[[], ActionResult]
    """May raise CoordinationError."""


@dataclass(frozen=True, slots=True)
class RowResult:
    """What happened to one selected row."""

    action: RowAction
    result: ActionResult

    @property
    def group(self) -> str:
        """The count of the page's summary to which the row belongs: one of `_GROUPS`."""
        if self.result.has_failed or self.result.status is EntryStatus.PARTLY_DONE:
            return "failed"
        return "done" if self.result.status is EntryStatus.DONE else "skipped"

    @property
    def badge(self) -> dict[str, Text]:
        """The label, icon and colour of the row's result."""
        return result_badge(self.result.status)


def run_each(actions: Sequence[RowAction]) -> list[RowResult]:
    """Run the actions in order. A failure does not stop the others."""
    deadline = monotonic() + TIME_LIMIT_S
    late = _("Not attempted, because the earlier rows took more than {seconds} s. Try again.")
    too_late = result_messages.refused(late.format(seconds=TIME_LIMIT_S))
    return [RowResult(each, _run(each) if monotonic() < deadline else too_late) for each in actions]


def _run(action: RowAction) -> ActionResult:
    try:
        return action.run()
    except CoordinationError as error:
        return result_messages.failed(error)


def render_results(
    request: HttpRequest, results: Sequence[RowResult], *, title: Text, origin: tuple[Text, str]
) -> HttpResponse:
    """Render a bulk action's result for each selected row, failures first.

    `origin` is the title and URL name of the list page on which the rows were selected.
    """
    list_title, route = origin
    counts = Counter(each.group for each in results)
    return render_page(
        request,
        "bulk_results.html",
        title=title,
        current=route,
        crumbs=[(list_title, reverse_page(route))],
        data={"list_url": reverse_page(route)},
        list_url=reverse_page(route),
        results=sorted(results, key=lambda each: _GROUPS.index(each.group)),
        counts={group: counts[group] for group in _GROUPS},
    )
