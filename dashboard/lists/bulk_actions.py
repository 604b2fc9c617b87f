"""Run an action on each selected row of a list, and render the result of each."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from django.contrib import messages
from django.http import HttpRequest, HttpResponse
from django.utils.translation import gettext as _

from coordination.admin_base.error_messages import describe_error
from coordination.admin_base.operator_actions import ActionResult
from coordination.exceptions import CoordinationError
from coordination.runtime.clock import monotonic
from coordination.translatable import Text

from ..package import reverse_page
from ..web.page import render_page

TIME_LIMIT_S: Final = 20
"""A bulk action starts no further rows after this long, to respond before a proxy times out."""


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
    status: str
    """`done`, `skipped` or `failed`."""
    message: Text


def run_each(actions: Sequence[RowAction]) -> list[RowResult]:
    """Run the actions in order. A failure does not stop the others."""
    deadline = monotonic() + TIME_LIMIT_S
    late = _("Not attempted, because the earlier rows took more than {seconds} s. Try again.")
    results = []
    for action in actions:
        if monotonic() >= deadline:
            results.append(RowResult(action, "failed", late.format(seconds=TIME_LIMIT_S)))
            continue
        try:
            result = action.run()
        except CoordinationError as error:
            results.append(RowResult(action, "failed", describe_error(error)))
        else:
            results.append(RowResult(action, _status_of(result), result.text))
    return results


def _status_of(result: ActionResult) -> str:
    if result.level == messages.ERROR:
        return "failed"
    return "done" if result.changed else "skipped"


def render_results(
    request: HttpRequest, results: Sequence[RowResult], *, title: Text, origin: tuple[Text, str]
) -> HttpResponse:
    """Render a bulk action's result for each selected row, failures first.

    `origin` is the title and URL name of the list page on which the rows were selected.
    """
    list_title, route = origin
    groups = {
        status: [each for each in results if each.status == status]
        for status in ("failed", "skipped", "done")
    }
    return render_page(
        request,
        "bulk_results.html",
        title=title,
        current=route,
        crumbs=[(list_title, reverse_page(route))],
        data={"list_url": reverse_page(route)},
        list_url=reverse_page(route),
        results=[each for group in groups.values() for each in group],
        counts={status: len(group) for status, group in groups.items()},
    )
