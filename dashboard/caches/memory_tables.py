"""Sort and export a short table whose rows are all in memory."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from django.http import HttpRequest, HttpResponse

from ..lists.controls import ListAddress, sort_header, sort_links
from ..lists.export import EXPORT_FORMATS, export_response
from ..lists.filters import FilterError
from ..lists.sorting import SortColumn, parse_sort
from ..package import reverse_page


@dataclass(frozen=True, slots=True, kw_only=True)
class MemoryTable[Row]:
    """A short table that is sorted (`?sort=`) and exported (`?format=`) in memory."""

    route: str
    values: Mapping[str, Callable[[Row], Any]]
    """For each exported column, a function that returns a row's value. None values sort last."""
    sorts: Sequence[SortColumn]
    """The sortable columns. The `by` attribute of each must be a key of this table's `values`."""

    def arrange(self, request: HttpRequest, rows: Sequence[Row]) -> dict[str, Any]:
        """Return the template context with the sorted rows, the headers and the export links."""
        order, error = None, ""
        try:
            order = parse_sort(request.GET.get("sort", ""), self.sorts)
        except FilterError as invalid:
            error = str(invalid)
        if order is not None:
            value = self.values[str(order.column.by)]
            known = [row for row in rows if value(row) is not None]
            unknown = [row for row in rows if value(row) is None]
            rows = sorted(known, key=value, reverse=order.descending) + unknown
        address = ListAddress(path=reverse_page(self.route), sort=order)
        links = sort_links(address, self.sorts, None)
        return {
            "rows": rows,
            "error": error,
            "sort": str(order or ""),
            "sorts": {link["column"].key: sort_header(link) for link in links},
            "exports": {each: address.url(format=each) for each in EXPORT_FORMATS},
        }

    def export(self, request: HttpRequest, rows: Sequence[Row]) -> HttpResponse | None:
        """Return the rows as a download, or None if the request does not ask for one."""
        file_format = request.GET.get("format", "")
        if file_format not in EXPORT_FORMATS:
            return None
        table = ([value(row) for value in self.values.values()] for row in rows)
        return export_response(self.route, file_format, list(self.values), table)
