"""The generic list page, with its filter and order in the URL.

The first page in the default order is updated live. Every other page is a snapshot.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, replace
from http import HTTPStatus
from typing import Any, Final

from django.http import (
    HttpRequest,
    HttpResponse,
    HttpResponseBase,
    HttpResponseNotAllowed,
    HttpResponseRedirect,
    JsonResponse,
)
from django.utils.translation import gettext as _
from django.views.decorators.http import require_http_methods

from coordination.base.admin.windows import Coverage, RowWindow
from coordination.runtime.clock import monotonic
from coordination.translatable import Text

from ..database import QueryTimeoutError, records_snapshot
from ..event_log.freshness import read_freshness
from ..format.timestamps import now_ms
from ..limits import FILTER_CHARS, QUERY_S
from ..package import reverse_page
from ..web.page import render_page
from ..web.permissions import viewer_required
from ..web.rendering import template_name
from . import controls
from .controls import ListAddress
from .export import EXPORT_FORMATS, EXPORT_ROWS, export_response, export_values
from .filters import (
    FilterError,
    FilterGrammar,
    RowFilter,
    UnknownKeyError,
    alternatives,
    parse_filter,
)
from .pagination import ListQueries, RowPage
from .quick_filters import Facets, chips
from .selection import SelectionError, posted_ids
from .sorting import SortOrder, parse_sort
from .tables import PositionedRow, RecordTable

_EXPORT_BATCH: Final = 2_000
_EXPORT_S: Final = 20.0
"""An export is truncated after this long, so that the response is sent before a proxy times out."""
_NO_FACETS: Final = Facets(items=())


@dataclass(frozen=True, slots=True)
class PlainListItem:
    """The default template data of a list row: only the row and the current time."""

    row: Any
    now_ms: int


@dataclass(frozen=True, slots=True, kw_only=True)
class ListPage[Row, Cursor]:
    """The configuration and the view logic of one list page.

    A list that updates live in the browser must set `queries`, and its rows must implement
    `ListRow`. Its columns are in `columns/<name>.html`; see `row_templates.py`. Any other list sets
    `table` and `default_sort`, and its rows need only an `id`.
    """

    name: str
    """The name of the list's route, template, script, feed topic and navigation entry."""
    title: Text
    order: Text
    """The description of the default order."""
    fast_keys: Text
    """The filter keys that are fast to query, as a phrase such as "state, name or store".

    The page suggests them when a query times out.
    """
    grammar: FilterGrammar
    queries: ListQueries[Row, Cursor] | None = None
    table: RecordTable[Row] | None = None
    default_sort: str = ""
    make_item: Callable[[Row, int], object] = PlainListItem
    """Builds the template data of a row, given the current time."""
    facets: Facets = _NO_FACETS
    template: str = ""
    """The template's name, if it is not `<name>.html`."""
    path: str = ""
    """The list's URL, if its route has arguments."""
    is_live: bool = True
    """False for a list that has `queries` but no feed topic."""
    summarize: Callable[[ListAddress], Mapping[str, Any]] | None = None
    """Returns template data about all the rows that match the filter."""

    def as_view(
        self, context: Callable[[HttpRequest], Mapping[str, Any]] = lambda request: {}
    ) -> Callable[..., HttpResponseBase]:
        """Return the list's view. `context` returns additional data for the template."""

        @require_http_methods(["GET", "HEAD", "POST"])
        @viewer_required
        def view(request: HttpRequest) -> HttpResponse:
            return self.render(request, **context(request))

        return view

    def render(self, request: HttpRequest, **context: Any) -> HttpResponse:
        """Render the list page, or return an export or autocomplete values if the request asks.

        The query parameters are `q` (the filter), `add` (an extra filter term), `sort`, `older` or
        `newer` (a pagination cursor), `format` (the export format) and `suggest` (the filter key to
        autocomplete). A POST exports the selected rows.
        """
        query = request.GET
        if "suggest" in query:
            return self._suggest(query["suggest"], query.get("text", ""))
        text = f"{query.get('q', '').strip()} {query.get('add', '').strip()}".strip()
        address = ListAddress(path=self.path or reverse_page(self.name))
        try:
            if request.method == "POST":
                return self._export_selection(request)
            address = replace(address, sort=self._parse_sort(query.get("sort", "")))
            row_filter = parse_filter(text, self.grammar, controls.viewer_zone(request))
            filtered = replace(address, row_filter=row_filter)
            if "add" in query:
                return HttpResponseRedirect(filtered.url())
            if "format" in query:
                return self._export(filtered, query["format"])
            return self._render_rows(request, filtered, context)
        except UnknownKeyError as unknown:
            error, status = str(unknown), HTTPStatus.BAD_REQUEST
            context["as_text_url"] = address.filtered(unknown.as_text)
        except (FilterError, SelectionError) as invalid:
            error, status = str(invalid), HTTPStatus.BAD_REQUEST
        except QueryTimeoutError:
            message = _(
                "The database query timed out after {seconds} s. Narrow the filter by {keys}."
            )
            error = message.format(seconds=f"{QUERY_S:g}", keys=self.fast_keys)
            status = HTTPStatus.SERVICE_UNAVAILABLE
            context["retries"] = request.method == "GET" and "format" not in query
        response = self._render(
            request, address, context | {"error": error, "text": text[:FILTER_CHARS]}
        )
        if "format" in query or request.method == "POST":
            response.status_code = status  # a script must not save the page as the export
        return response

    def has_match(self, row_filter: RowFilter) -> bool:
        """Return whether any covered row matches the filter. May raise QueryTimeoutError."""
        return bool(self._queries(None).first(row_filter, now_ms=_data_ms(), limit=1)[0])

    def coverage(self, row_filter: RowFilter, sort: SortOrder | None, now: int) -> Coverage:
        """Return the rows that a filter covers in an order. May raise QueryTimeoutError."""
        if self.table is None:
            return Coverage()
        return self.table.coverage(row_filter, sort or self._parse_sort(self.default_sort), now)

    def count_facets(self, row_filter: RowFilter, now: int) -> dict[str, int]:
        """Count the rows to which each quick filter leads from a list with this filter.

        The result is empty if the counts are unknown. Without a filter, it may raise
        QueryTimeoutError.
        """
        if not self.facets.items or self.table is None or self.queries is None:
            return {}
        shared = self.facets.shared_filter(row_filter)
        if not shared.conditions:
            return self.queries.counts(now)
        try:
            return self.table.count_facets(self.facets, shared, now)
        except QueryTimeoutError:
            return {}  # An operator may have chosen a tab because the whole list is too slow.

    def _parse_sort(self, text: str) -> SortOrder | None:
        return parse_sort(text, self.table.sorts) if self.table else None

    def _queries(self, sort: SortOrder | None) -> ListQueries[Any, Any]:
        sort = sort or self._parse_sort(self.default_sort)
        if self.table is not None and sort is not None:
            return self.table.sorted_queries(sort)
        if self.queries is None:
            raise TypeError(
                f"ListPage {self.name!r} cannot read its rows. Set either `queries`, or both "
                "`table` and `default_sort`."
            )
        return self.queries

    def _render_rows(
        self, request: HttpRequest, address: ListAddress, context: dict[str, Any]
    ) -> HttpResponse:
        now, queries = _data_ms(), self._queries(address.sort)
        older, newer = (queries.cursor_from(request.GET.get(end, "")) for end in ("older", "newer"))
        page: RowPage[Any, Any] = queries.page(
            address.row_filter, now_ms=now, older=older, newer=newer
        )
        is_first = older is None and newer is None
        if not is_first and page.newer is None:
            return HttpResponseRedirect(address.url())
        rows = [_bare(row) for row in page.rows]
        meant = [] if rows else alternatives(address.row_filter, self.grammar)
        coverage = self.coverage(address.row_filter, address.sort, now)
        page_context = {
            "window": controls.window_notice(address, coverage),
            "rows": [self.make_item(row, now) for row in rows],
            "chips": chips(address.row_filter, address.filtered),
            "older": address.url(older=page.older) if page.older else "",
            "newer": address.url(newer=page.newer) if page.newer else "",
            "alternatives": [(str(each), address.filtered(each)) for each in meant],
            **(self.summarize(address) if self.summarize else {}),
        }
        return self._render(
            request,
            address,
            context | page_context,
            counts=self.count_facets(address.row_filter, now),
            live_rows=rows if self.is_live and is_first and queries is self.queries else None,
        )

    def _render(
        self,
        request: HttpRequest,
        address: ListAddress,
        context: dict[str, Any],
        *,
        counts: Mapping[str, int] | None = None,
        live_rows: Sequence[Any] | None = None,
    ) -> HttpResponse:
        live, table = live_rows is not None, self.table
        order = address.sort.description if address.sort else self.order
        default = self._parse_sort(self.default_sort)
        links = controls.sort_links(address, table.sorts if table else (), default)
        exports = EXPORT_FORMATS if table and table.exports else ()
        list_context: dict[str, Any] = {
            "title": self.title,
            "current": self.name,
            "data": {
                "list": self.name,
                "order": order,
                "filter": str(address.row_filter),
                "rows": [row.to_json() for row in live_rows or ()],
                "beside": self.facets.overlapping,
                "count_max": self.facets.count_max,
                "live": live,
                "snapshot": not live,
                "keys": controls.filter_keys(self.grammar, table.suggestions if table else ()),
                **context.pop("data", {}),
            },
            "order": order,
            "columns_template": template_name(f"columns/{self.name}.html"),
            "live": live,
            "read_ms": now_ms(),
            "row_filter": address.row_filter,
            "address": address.path,
            "first": address.url(),
            "sort": address.sort or "",
            "unsorted": replace(address, sort=None).url(),
            "can_be_live": self.is_live and self.queries is not None,
            "sort_links": links,
            "sorts": {link["column"].key: controls.sort_header(link) for link in links},
            "time_range": controls.time_range(address) if self.grammar.time else None,
            "exports": [(each, address.url(format=each)) for each in exports],
            "export_rows": EXPORT_ROWS,
            "alternatives": [],
            "as_text_url": "",
            "window": None,
            "facets": self.facets.to_context(address.row_filter, counts or {}, address.filtered),
        }
        return render_page(request, self.template or f"{self.name}.html", **list_context | context)

    def _suggest(self, key: str, text: str) -> HttpResponse:
        try:
            table = self.table if text.isprintable() else None
            values = table.suggest(key, text, now_ms()) if table else []
        except QueryTimeoutError:
            values = []
        return JsonResponse({"values": values})

    def _export_table(self, file_format: str) -> RecordTable[Row]:
        if self.table is None or not self.table.exports or file_format not in EXPORT_FORMATS:
            message = _("This list cannot be exported as “{value}”. Use csv or json.")
            raise FilterError(message.format(value=file_format[:40]))
        return self.table

    def _export(self, address: ListAddress, file_format: str) -> HttpResponse:
        table = self._export_table(file_format)
        columns = table.exports
        row_filter = address.row_filter
        if table.window is not None:
            row_filter = row_filter.with_window(RowWindow(None))
        now, queries, deadline = _data_ms(), self._queries(address.sort), monotonic() + _EXPORT_S
        # A row that moves between two batches is read twice, so the rows are kept by id.
        values: dict[object, list[object]] = {}
        cursor, more = None, True
        # Without a snapshot, a row that moves up the list, as a reused lock does, is missed.
        with records_snapshot() if table.window else nullcontext():
            while more and len(values) < EXPORT_ROWS and monotonic() < deadline:
                limit = min(_EXPORT_BATCH, EXPORT_ROWS - len(values))
                found = list(
                    queries.read(row_filter, cursor, backwards=False, now_ms=now, limit=limit + 1)
                )
                more, found = len(found) > limit, found[:limit]
                values |= {row.id: export_values(row, columns, now) for row in map(_bare, found)}
                cursor = queries.cursor_of(found[-1]) if more else None
        return export_response(self.name, file_format, [*columns], values.values(), truncated=more)

    def _export_selection(self, request: HttpRequest) -> HttpResponse:
        if "format" not in request.POST:
            return HttpResponseNotAllowed(["GET", "HEAD"])
        file_format, now = request.POST["format"], _data_ms()
        table = self._export_table(file_format)
        rows = table.rows_by_id(posted_ids(request), now)
        values = (export_values(row, table.exports, now) for row in rows)
        return export_response(f"{self.name}-selected", file_format, [*table.exports], values)


def _data_ms() -> int:
    """Return the time at which row states are evaluated, in epoch milliseconds.

    This is the current time, or the time of the observer's last progress if its records are stale.
    """
    return read_freshness().as_of_ms


def _bare(row: Any) -> Any:
    return row.row if isinstance(row, PositionedRow) else row
