"""The time range and sort order of a summary page."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Final
from urllib.parse import urlencode

from django.http import QueryDict
from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _

from coordination.translatable import Text

from ..format.humanize import duration
from ..package import reverse_page
from .controls import ListAddress, sort_header, sort_links
from .filters import FilterError
from .sorting import SortColumn, SortOrder, parse_sort

_DEFAULT_RANGE: Final = "24h"
_Ranges = dict[str, tuple[Text, timedelta]]
_RANGES: Final[_Ranges] = {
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
    ranges: _Ranges
    is_shortened: bool
    """Whether the URL asks for a longer range than the page can cover."""

    @classmethod
    def parse(
        cls, query: QueryDict, sorts: tuple[SortColumn, ...], *, longest: timedelta = timedelta.max
    ) -> SummaryOptions:
        """Read the options from a query string, with no range above `longest`.

        Raises FilterError.
        """
        ranges = _ranges_within(longest)
        chosen = query.get("range") or _DEFAULT_RANGE
        if chosen not in _RANGES:
            message = _("“{value}” is not a valid {key}. Known: {known}.")
            known = ", ".join(ranges)
            raise FilterError(message.format(value=chosen[:40], key="range", known=known))
        return cls(
            range_key=chosen if chosen in ranges else list(ranges)[-1],
            order=parse_sort(query.get("sort", ""), sorts),
            sorts=sorts,
            ranges=ranges,
            is_shortened=bool(query.get("range")) and chosen not in ranges,
        )

    @property
    def length(self) -> timedelta:
        """The length of the time range."""
        return self.ranges[self.range_key][1]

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
                for key, (label, _length) in self.ranges.items()
            ],
        }


def _ranges_within(longest: timedelta) -> _Ranges:
    """Return the ranges up to `longest`. If it is below them all, it replaces the shortest."""
    if ranges := {key: each for key, each in _RANGES.items() if each[1] <= longest}:
        return ranges
    length = duration(longest // timedelta(milliseconds=1))
    return {next(iter(_RANGES)): (format_lazy(_("Last {duration}"), duration=length), longest)}
