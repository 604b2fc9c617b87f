"""Decides which filters and orders of a list cover only a window of its newest rows."""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Any

from django.db.models import Q, QuerySet

from coordination.base.admin.windows import Coverage

from .filters import FilterTerm, RowFilter
from .globs import is_literal
from .sorting import SortOrder


@dataclass(frozen=True, slots=True, kw_only=True)
class ListWindow:
    """Names what a list's indexes serve. Any other filter or order covers a window.

    Indexed terms and the time range apply first, so `state:aborted timeout` searches the newest
    aborted transactions, however old they are.
    """

    records: Callable[[str, RowFilter, int], QuerySet[Any]]
    """Returns the records that may match, given the database alias, the filter and the time."""
    column: str
    """The indexed time by which rows are the newest."""
    indexed_keys: Collection[str] = ()
    """The filter keys that an index serves, unless a term is negated or has a wildcard."""
    is_ordered_by_time: bool = True
    """Whether the index of the default order also serves a time range."""
    also: Callable[[str, RowFilter], Q] = lambda _using, _filter: Q()
    """Returns the rows that are covered at any age, given the database alias and the filter."""

    def cover(
        self, using: str, row_filter: RowFilter, now_ms: int, order: SortOrder | None = None
    ) -> Coverage:
        """Return the rows that a filter covers in an order, or else in the default order."""
        if self.is_indexed(row_filter, order):
            return Coverage()
        indexed = RowFilter(terms=tuple(filter(self._has_index, row_filter.conditions)))
        scope = self.records(using, indexed, now_ms)
        return row_filter.window.cover(scope, self.column, also=self.also(using, row_filter))

    def is_indexed(self, row_filter: RowFilter, order: SortOrder | None = None) -> bool:
        """Return whether indexes serve both the filter and the order."""
        terms = row_filter.conditions
        if not all(map(self._has_index, terms)):
            return False
        if order is not None:
            return order.column.by == self.column
        return self.is_ordered_by_time or not any(term.time for term in terms)

    def _has_index(self, term: FilterTerm) -> bool:
        if term.negated:
            return False
        if term.time:
            return term.time.column == self.column
        return term.key in self.indexed_keys and all(map(is_literal, term.values))
