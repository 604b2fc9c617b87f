"""The page that browses a queue's dead letters, and their summary on the queue's own page."""

from __future__ import annotations

from dataclasses import replace
from http import HTTPStatus
from typing import Any, Final

from django.http import Http404, HttpRequest, HttpResponse
from django.utils.translation import gettext as _
from django.views.decorators.http import require_safe

from coordination.exceptions import (
    CoordinationError,
    InvalidArgument,
    InvalidName,
    NotSupportedByStore,
)
from coordination.queues.operations import QueueRef

from ..format.links import queue_url
from ..lists.controls import ListAddress
from ..lists.filters import RowFilter
from ..lists.views import ListPage
from ..package import reverse_page
from ..web.page import render_page
from ..web.permissions import viewer_required
from ..web.rendering import render_template
from .action_views import button_data
from .dead_letter_index import DeadLetter
from .dead_letter_queries import GRAMMAR, DeadLetterSearch, dead_letters_of

_ROUTE: Final = "dead-letters"


@require_safe
@viewer_required
def dead_letter_list(request: HttpRequest, store: str, name: str = "") -> HttpResponse:
    """Render a page of the dead letters that match the filter, below their errors."""
    ref = QueueRef(store=store, name=name or request.GET.get("name", ""))
    frame: dict[str, Any] = {
        "title": _("Dead letters"),
        "current": "queues",
        "crumbs": [(_("Queues"), reverse_page("queues")), (ref.name, queue_url(store, ref.name))],
        "queue": ref,
        "matched": 0,
        "unlisted": 0,
        "address": queue_url(store, ref.name, route=_ROUTE),
    }
    try:
        return _render(request, ref, frame)
    except (InvalidName, InvalidArgument, NotSupportedByStore) as error:
        raise Http404(str(error)) from error
    except CoordinationError as error:
        response = render_page(
            request,
            "dead-letters-unavailable.html",
            data={"snapshot": True},
            script="concord/js/shell.js",
            error=str(error),
            **frame,
        )
        response.status_code = HTTPStatus.SERVICE_UNAVAILABLE
        return response


def _render(request: HttpRequest, ref: QueueRef, frame: dict[str, Any]) -> HttpResponse:
    if (selection := dead_letters_of(ref)) is None:
        text = _("No queue named {name} was found in store {store}.")
        raise Http404(text.format(name=ref.name, store=ref.store))
    search = DeadLetterSearch(selection)

    def summarize(address: ListAddress) -> dict[str, Any]:
        terms = address.row_filter.terms
        in_bodies = RowFilter(
            terms=tuple(replace(each, key="body") if each.key == "text" else each for each in terms)
        )
        has_text = in_bodies != address.row_filter
        window = address.row_filter.window
        return search.groups(address) | {
            "window": search.window_notice(address),
            "total": len(search.matching(RowFilter().with_window(window))),
            "unlisted": search.index(window).unlisted,
            "matched": len(search.matching(address.row_filter)),
            "alternatives": [(str(in_bodies), address.filtered(in_bodies))] if has_text else [],
        }

    page: ListPage[DeadLetter, int] = ListPage(
        name=_ROUTE,
        path=frame["address"],
        title=frame["title"],
        order=_("newest first"),
        fast_keys="",
        grammar=GRAMMAR,
        queries=search.queries(),
        is_live=False,
        summarize=summarize,
        make_item=lambda each, _now: {
            "row": each.message,
            "error": each.error,
            "task": each.task,
            "url": search.url_of(each),
            "published_ms": each.message.published_us // 1000 or None,
        },
    )
    scope = "dead_letters" if selection.source else "held_dead_letters"
    return page.render(
        request,
        data=button_data(request, ref) | {"scope": scope},
        selection=selection,
        **frame,
    )


@require_safe
@viewer_required
def error_groups_view(request: HttpRequest, store: str, name: str = "") -> HttpResponse:
    """Render the errors on a queue's page, which loads them again when their count changes."""
    ref = QueueRef(store=store, name=name or request.GET.get("name", ""))
    return render_template(request, "_error_groups.html", error_groups(ref))


def error_groups(ref: QueueRef) -> dict[str, Any]:
    """Return the context of `_error_groups.html` for the newest dead letters of a queue."""
    address = ListAddress(path=queue_url(ref.store, ref.name, route=_ROUTE))
    try:
        selection = dead_letters_of(ref)
        if selection is None:
            return no_groups()
        search = DeadLetterSearch(selection)
        return search.groups(address) | {"groups_window": search.window_notice(address)}
    except CoordinationError as error:
        return no_groups(str(error))


def no_groups(note: str = "") -> dict[str, Any]:
    """Return the context of `_error_groups.html` without errors, and with a `note` if unread."""
    return {"groups": [], "groups_note": note, "groups_window": None}
