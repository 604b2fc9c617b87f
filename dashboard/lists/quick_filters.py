"""Builds the filter controls that are shown above a list on the dashboard.

These are one-click filters with their row counts, and a label (chip) for each active filter term.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from django.utils.translation import gettext as _

from coordination.translatable import Text

from ..format.humanize import capped, number
from .filters import FilterTerm, RowFilter

UrlBuilder = Callable[[RowFilter], str]


@dataclass(frozen=True, slots=True, kw_only=True)
class Facet:
    """A one-click filter on a list page: its label, its icon and the filter term that it adds."""

    key: str
    """The key of this quick filter's row count in the list's dictionary of counts."""
    label: Text
    icon: str
    term: FilterTerm
    overlapping: bool = False
    """Whether to leave this quick filter out of the "All" count, because another quick filter
    counts the same rows.
    """

    def narrow(self, row_filter: RowFilter) -> RowFilter:
        """Return `row_filter` with this quick filter's term."""
        return RowFilter(terms=(self.term, *row_filter.terms))


@dataclass(frozen=True, slots=True, kw_only=True)
class Facets:
    """The quick filters of a list. At most one is selected at a time."""

    items: Sequence[Facet]
    count_max: int | None = None
    """The count at which counting stops, or None for no limit."""

    @property
    def overlapping(self) -> list[str]:
        """The keys of the quick filters that the "All" count leaves out, because another quick
        filter also counts their rows.
        """
        return [facet.key for facet in self.items if facet.overlapping]

    def shared_filter(self, row_filter: RowFilter) -> RowFilter:
        """Return the part of a filter that stays when another quick filter is chosen."""
        keys = {facet.term.key for facet in self.items}
        return RowFilter(terms=tuple(term for term in row_filter.terms if term.key not in keys))

    def to_context(
        self, row_filter: RowFilter, counts: Mapping[str, int], build_url: UrlBuilder
    ) -> list[dict[str, Any]]:
        """Return the template data of the "All" link, followed by that of each quick filter."""
        if not self.items:
            return []
        shared = self.shared_filter(row_filter)
        selected = [term for term in row_filter.terms if term not in shared.terms]
        total = sum(count for key, count in counts.items() if key not in self.overlapping)
        links = [
            {
                "key": "",
                "label": _("All"),
                "icon": "",
                "count": self._format_count(total) if counts else "",
                "current": not selected,
                "address": build_url(shared),
            }
        ]
        links += (
            {
                "key": facet.key,
                "label": facet.label,
                "icon": facet.icon,
                "count": self._format_count(counts[facet.key]) if facet.key in counts else "",
                "current": [*map(str, selected)] == [str(facet.term)],
                "address": build_url(facet.narrow(shared)),
            }
            for facet in self.items
        )
        return links

    def _format_count(self, count: int) -> str:
        return number(count) if self.count_max is None else capped(count, self.count_max)


def by_state(labels: Mapping[str, tuple[Text, str, str, bool]], *states: str) -> list[Facet]:
    """Return one quick filter for each of the states, in the given order."""
    return [
        Facet(key=state, label=label, icon=icon, term=FilterTerm(key="state", values=(str(state),)))
        for state in states
        for label, icon, *_ in [labels[state]]
    ]


def chips(row_filter: RowFilter, build_url: UrlBuilder) -> list[dict[str, Any]]:
    """Return a removable chip for each filter term: its text and the list's URL without the
    term.
    """
    return [
        {
            "text": str(term),
            "key": "" if term.key == "text" else f"{'-' if term.negated else ''}{term.key}:",
            "value": ",".join(term.values),
            "at_ms": term.amount if term.time and not term.relative else None,
            "negated": term.negated,
            "without": build_url(row_filter.without(index)),
        }
        for index, term in enumerate(row_filter.terms)
    ]
