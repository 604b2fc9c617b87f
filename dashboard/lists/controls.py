"""Builds a dashboard list page's URL, sort links, time range choices and filter suggestions."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, tzinfo
from typing import Any, Final
from urllib.parse import urlencode
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from django.http import HttpRequest
from django.utils.html import format_html
from django.utils.safestring import SafeString
from django.utils.translation import gettext_lazy as _

from coordination.base.admin.windows import WINDOW_KEY, Coverage

from ..format.timestamps import epoch_ms
from .filters import FilterGrammar, FilterTerm, RowFilter
from .sorting import SortColumn, SortOrder
from .times import iso_utc

ZONE_COOKIE: Final = "concord_zone"
"""The cookie in which the browser reports its time zone."""

_RANGES: Final = {
    "15m": _("Last 15 minutes"),
    "1h": _("Last hour"),
    "24h": _("Last 24 hours"),
    "7d": _("Last 7 days"),
    "30d": _("Last 30 days"),
}
_EXAMPLES: Final = {
    "since": ("15m", "1h", "24h", "7d", "today", "yesterday"),
    "until": ("15m", "1h", "24h", "yesterday"),
    "age": (">30s", ">5m", "<1s"),
    "value": (">0", "<0"),
    WINDOW_KEY: ("50000", "all"),
}
_COUNT_EXAMPLES: Final = (">0", ">10")


@dataclass(frozen=True, slots=True, kw_only=True)
class ListAddress:
    """The URL of a list page: its path, filter and sort order."""

    path: str
    row_filter: RowFilter = RowFilter()  # noqa: RUF009 - immutable
    sort: SortOrder | None = None

    def url(self, **query: object) -> str:
        """Return the URL, with additional query parameters."""
        pairs = {"q": self.row_filter, "sort": self.sort, **query}
        encoded = urlencode({name: str(value) for name, value in pairs.items() if value})
        separator = "&" if "?" in self.path else "?"
        return f"{self.path}{separator}{encoded}" if encoded else self.path

    def filtered(self, row_filter: RowFilter) -> str:
        """Return the URL with another filter."""
        return replace(self, row_filter=row_filter).url()


def viewer_zone(request: HttpRequest) -> tzinfo:
    """Return the time zone that the browser reported, or UTC."""
    try:
        return ZoneInfo(request.COOKIES.get(ZONE_COOKIE, ""))
    except ZoneInfoNotFoundError, ValueError, OSError:
        return UTC


def sort_links(
    address: ListAddress, columns: Sequence[SortColumn], default: SortOrder | None
) -> list[dict[str, Any]]:
    """Return the sort link for each column's header.

    Repeated clicks sort in one direction, then in the other, then restore the list's default order.
    """
    current, links = address.sort or default, []
    for column in columns:
        target: SortOrder | None = SortOrder(column=column, descending=column.descending)
        state = ""
        if current is not None and current.column.key == column.key:
            state = "descending" if current.descending else "ascending"
            is_second = current.descending != column.descending
            target = (
                None if is_second else SortOrder(column=column, descending=not column.descending)
            )
        url = replace(address, sort=target).url()
        links.append({"column": column, "state": state, "address": url})
    return links


def sort_header(link: dict[str, Any]) -> SafeString:
    """Render the header cell of a sortable column."""
    column = link["column"]
    return format_html(
        '<th scope="col" class="{}"{}><a class="sort" href="{}">{}</a></th>',
        column.css,
        format_html(' aria-sort="{}"', link["state"]) if link["state"] else "",
        link["address"],
        column.label,
    )


def time_range(address: ListAddress) -> dict[str, Any]:
    """Return the template data of the time range control."""
    terms = address.row_filter.terms
    others = tuple(term for term in terms if not term.time)
    selected = [str(term) for term in terms if term.time]
    choices = [(_("Any time"), ())] + [
        (label, (FilterTerm(key="since", values=(value,)),)) for value, label in _RANGES.items()
    ]
    presets = [
        {
            "label": label,
            "address": address.filtered(RowFilter(terms=(*others, *added))),
            "current": selected == [*map(str, added)],
        }
        for label, added in choices
    ]
    bounds = {term.key: term.amount for term in terms if term.time and not term.relative}
    return {
        "label": next((each["label"] for each in presets if each["current"]), _("Custom range")),
        "presets": presets,
        "others": str(RowFilter(terms=others)),
        "since_ms": bounds.get("since", ""),
        "until_ms": bounds.get("until", ""),
    }


def window_notice(address: ListAddress, coverage: Coverage) -> dict[str, str] | None:
    """Return the template data that states a partial window, with the links that reach further."""
    if not coverage.is_partial:
        return None
    row_filter = address.row_filter
    until = FilterTerm(key="until", values=(iso_utc(epoch_ms(coverage.start) or 0),))
    others = [term for term in row_filter.terms if term.key != "until" or term.negated]
    return {
        "notice": coverage.notice,
        "wider_label": coverage.wider_label,
        "wider": address.filtered(row_filter.with_window(coverage.window.wider)),
        "older": address.filtered(RowFilter(terms=(*others, until))),
    }


def filter_keys(grammar: FilterGrammar, queried: Collection[str]) -> list[dict[str, Any]]:
    """Return the filter keys and their suggested values, for autocompletion in the filter box.

    For the keys in `queried`, the browser requests the values from the server.
    """
    examples = _EXAMPLES | dict.fromkeys(grammar.counts, _COUNT_EXAMPLES)
    examples |= dict.fromkeys(grammar.starts, _EXAMPLES["since"])
    return [
        {
            "key": key,
            "names": grammar.names_of(key),
            "values": grammar.choices.get(key) or examples.get(key, ()),
            "queried": key in queried,
        }
        for key in grammar.all_keys
    ]
