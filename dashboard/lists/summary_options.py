"""The time range and sort order of a summary page."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Final
from urllib.parse import urlencode

from django.http import QueryDict
from django.utils.translation import gettext_lazy as _

from ..package import reverse_page
from .controls import ListAddress, sort_header, sort_links
from .filters import FilterError
from .sorting import SortColumn, SortOrder, parse_sort

_DEFAULT_RANGE: Final = "24h"
_RANGES: Final = {
    "15m": (_("Last 15 minutes"), timedelta(minutes=15)),
    "1h": (_("Last hour"), timedelta(hours=1)),
    "24h": (_("Last 24 hours"), timedelta(days=1)),
    "7d": (_("Last 7 days"), timedelta(days=7)),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class SummaryOptions:
    """The URL's `range` and `sort`."""

    range_key: str
    order: SortOrder | None
    sorts: tuple[SortColumn, ...]

    @classmethod
    def parse(cls, query: QueryDict, sorts: tuple[SortColumn, ...]) -> SummaryOptions:
        """Read the options from a query string. Raises FilterError."""
        chosen = query.get("range") or _DEFAULT_RANGE
        if chosen not in _RANGES:
            message = _("“{value}” is not a valid {key}. Known: {known}.")
            known = ", ".join(_RANGES)
            raise FilterError(message.format(value=chosen[:40], key="range", known=known))
        return cls(range_key=chosen, order=parse_sort(query.get("sort", ""), sorts), sorts=sorts)

    @property
    def length(self) -> timedelta:
        """The length of the time range."""
        return _RANGES[self.range_key][1]

    def controls(self, page: str, **filters: str) -> dict[str, Any]:
        """Return the template data of the links that change the options, and keep `filters`."""

        def address(range_key: str) -> ListAddress:
            query = urlencode({"range": range_key, **filters})
            return ListAddress(path=f"{reverse_page(page)}?{query}", sort=self.order)

        links = sort_links(address(self.range_key), self.sorts, None)
        return {
            "order": self.order.description if self.order else _("worst first"),
            "sorts": {link["column"].key: sort_header(link) for link in links},
            "ranges": [
                {"label": label, "address": address(key).url(), "current": key == self.range_key}
                for key, (label, _length) in _RANGES.items()
            ],
        }
