"""The views behind the search box in the top bar and the command palette."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from datetime import tzinfo
from typing import Any, Final

from django.db import DatabaseError
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect, JsonResponse
from django.utils.translation import gettext as _
from django.views.decorators.http import require_safe

from coordination.base.admin.windows import WINDOW_KEY, RowWindow
from coordination.health.api import uses_celery_outbox

from ..celery_tasks.message_list import list_page
from ..counters import views as counter_views
from ..database import QueryTimeoutError
from ..format.timestamps import now_ms
from ..limits import FILTER_CHARS
from ..lists.controls import ListAddress, viewer_zone
from ..lists.filters import FilterError, clean_text, parse_filter
from ..lists.views import ListPage
from ..locks import views as lock_views
from ..overview.navigation import count_records
from ..overview.unused_pages import unused_pages
from ..package import reverse_page
from ..queues import views as queue_views
from ..transactions import views as transaction_views
from ..web.page import render_page
from ..web.permissions import viewer_required
from .objects import ObjectSearch, find_objects
from .pages import find_pages
from .results import SearchResult, rank_results

_PALETTE_RESULTS: Final = 5
_PAGE_RESULTS: Final = 20
"""The maximum number of results of each kind."""
_LISTS: Final[tuple[ListPage[Any, Any], ...]] = (
    transaction_views.PAGE,
    lock_views.PAGE,
    counter_views.PAGE,
    queue_views.PAGE,
)
_QUOTES: Final = frozenset({'""', "''", "``", "“”"})


@require_safe
@viewer_required
def search(request: HttpRequest) -> HttpResponse:
    """Render the search results, or redirect if just one result matches or matches exactly."""
    query = _query(request)
    window, error = _window(request)
    found = _find(query, _PAGE_RESULTS, window)
    results = found.results
    exact = {each.url for each in results if each.exact}
    if len(exact) == 1 and "all" not in request.GET:
        return HttpResponseRedirect(exact.pop())
    lists = [*_matching_lists(query, viewer_zone(request), window)] if query else []
    is_exhaustive = found.is_complete and not found.is_windowed
    targets = {each.url for each in results or lists}
    if len(targets) == 1 and len(lists) <= 1 and is_exhaustive and "all" not in request.GET:
        return HttpResponseRedirect(targets.pop())
    return render_page(
        request,
        "search.html",
        title=_("Search"),
        current="search",
        data={"snapshot": True},
        query=query,
        results=[*results, *lists],
        is_complete=found.is_complete,
        window=window,
        window_notice=_window_notice(found),
        error=error,
        limit=_PAGE_RESULTS,
    )


@require_safe
@viewer_required
def palette(request: HttpRequest) -> HttpResponse:
    """Return the best search results as JSON, for the command palette."""
    found = _find(_query(request), _PALETTE_RESULTS, RowWindow())
    results = [each.to_json() for each in found.results]
    return JsonResponse(
        {"results": results, "complete": found.is_complete, "window": _window_notice(found)}
    )


def _window(request: HttpRequest) -> tuple[RowWindow, str]:
    """Return the requested window, or else the default one and an error message."""
    try:
        return RowWindow.parse(request.GET.get(WINDOW_KEY, str(RowWindow()))), ""
    except ValueError as error:
        return RowWindow(), str(error)


def _window_notice(found: ObjectSearch) -> str:
    if not found.is_windowed:
        return ""
    message = _(
        "The {count} most recent locks, counters and transactions were searched. Older ones are "
        "found by their whole name or id."
    )
    return message.format(count=f"{found.window.rows:,}")


def _query(request: HttpRequest) -> str:
    text = clean_text(request.GET.get("q", "")[:FILTER_CHARS])
    return "".join(filter(str.isprintable, text))


def _find(query: str, limit: int, window: RowWindow) -> ObjectSearch:
    # An id that is copied from a log or from JSON often comes with its quotation marks.
    text = query[1:-1] if query[:1] + query[1:][-1:] in _QUOTES else query
    found = find_objects(text, limit, window)
    return replace(found, results=rank_results([*_find_used_pages(text), *found.results], text))


def _find_used_pages(text: str) -> list[SearchResult]:
    """Return the matching pages, without those that the menu leaves out."""
    pages = list(find_pages(text))
    if not pages:
        return pages
    try:
        counts = count_records(now_ms())
    except QueryTimeoutError, DatabaseError:
        counts = {}
    unused_urls = set(map(reverse_page, unused_pages(counts)))
    return [page for page in pages if page.url not in unused_urls]


def _matching_lists(query: str, zone: tzinfo, window: RowWindow) -> Iterator[SearchResult]:
    """Yield a link to each list in which the query, read as a filter (`state:held`), finds rows."""
    celery_lists = [list_page(is_export=False)] if uses_celery_outbox() else []
    for page in (*_LISTS, *celery_lists):
        detail = _("all rows that match")
        try:
            row_filter = parse_filter(query, page.grammar, zone)
            if WINDOW_KEY in page.grammar.keys and window != RowWindow():
                row_filter = row_filter.with_window(window)
            if not page.has_match(row_filter):
                continue
        except FilterError:
            continue
        except QueryTimeoutError:
            detail = _("not searched, because the query timed out")
        url = ListAddress(path=reverse_page(page.name), row_filter=row_filter).url()
        yield SearchResult(kind=_("List"), icon="search", name=page.title, url=url, detail=detail)
