"""Queries the database rows that the dashboard's list pages show.

The queries sort and filter the rows, and suggest values for the list's filter.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from typing import Any, Final

from django.core.exceptions import ValidationError
from django.db.models import QuerySet

from coordination.base.admin.windows import Coverage, RowWindow

from ..database import query_timeout
from ..limits import COUNT_MAX
from .export import ExportValue
from .filters import FilterTerm, RowFilter
from .pagination import ListQueries, columns, scan
from .quick_filters import Facets
from .sorting import SORT_VALUE, SortColumn, SortOrder, ValueCursor, sorted_parts
from .windows import ListWindow

SUGGESTED_VALUES: Final = 10
_SCANNED_VALUES: Final = 5_000
_SCANNED_ROWS: Final = 400


@dataclass(frozen=True, slots=True)
class PositionedRow[Row]:
    """A row of a sorted list with its cursor."""

    row: Row
    cursor: ValueCursor


@dataclass(frozen=True, slots=True, kw_only=True)
class RecordTable[Row]:
    """A list page's queryset, with its sort columns, export columns and filter suggestions."""

    records: Callable[[str, RowFilter, int], QuerySet[Any]]
    """Returns the records that may match, given the database alias, the filter and the time."""
    to_row: Callable[[Mapping[str, Any]], Row]
    """Builds a row from a record's columns.

    If the row has a `matches_term()` method, the filter is also tested on the row in memory.
    """
    fields: Sequence[str] = ()
    """The fields and annotations that `to_row` needs, including the primary key. Empty for all."""
    complete: Callable[[Sequence[Row], int], Sequence[Row]] | None = None
    """An optional function that takes rows and the current time in epoch milliseconds, and returns
    the rows with data from other tables added.
    """
    window: ListWindow | None = None
    """Bounds the searches and sorts of a table that grows. The grammar needs the key `window`."""
    is_preselection: Callable[[FilterTerm], bool] = lambda term: term.is_search
    """Returns whether `records` may also have rows that do not match a term."""
    sorts: Sequence[SortColumn] = ()
    exports: Mapping[str, ExportValue] = field(default_factory=dict)
    suggestions: Mapping[str, str | Callable[[Row], Iterable[str]]] = field(default_factory=dict)
    """The source of each filter key's autocomplete values.

    A source is the name of a text field, or a function that returns the values of one row.
    """

    def sorted_queries(self, order: SortOrder) -> ListQueries[PositionedRow[Row], ValueCursor]:
        """Return the `ListQueries` that read the list's rows sorted by `order`."""
        return ListQueries(
            read=partial(self._read, order),
            cursor_of=lambda each: each.cursor,
            cursor_from=ValueCursor.parse,
            counts=lambda now: {},
        )

    def coverage(self, row_filter: RowFilter, order: SortOrder | None, now_ms: int) -> Coverage:
        """Return the rows that a filter covers in an order. May raise QueryTimeoutError."""
        if self.window is None:
            return Coverage()
        with query_timeout() as using:
            return self.window.cover(using, row_filter, now_ms, order)

    def count_facets(self, facets: Facets, row_filter: RowFilter, now_ms: int) -> dict[str, int]:
        """Count the rows that each quick filter would list together with `row_filter`.

        The result is empty if the counts are unknown. May raise QueryTimeoutError.
        """
        return {
            facet.key: self._count(facet.narrow(row_filter), now_ms, facets.count_max)
            for facet in facets.items
        }

    def rows_by_id(self, ids: Sequence[str], now_ms: int) -> Sequence[Row]:
        """Return the rows with these primary keys, in the given order. Unknown ids are skipped."""
        with query_timeout() as using:
            records = self.records(using, RowFilter(), now_ms)
            key = records.model._meta.pk.attname
            try:
                records = records.filter(pk__in=ids)
            except ValidationError, ValueError:
                return []
            found = {str(each[key]): each for each in records.values(*self._fields(records))}
            return self._complete([self.to_row(found[pk]) for pk in ids if pk in found], now_ms)

    def suggest(self, key: str, text: str, now_ms: int) -> list[str]:
        """Return autocomplete values for the filter key `key` that contain `text`.

        Only a limited number of records is scanned, so some values may be missing.
        """
        source = self.suggestions.get(key)
        if source is None:
            return []
        with query_timeout() as using:
            records = self.records(using, RowFilter(), now_ms).order_by()
            if self.window is not None:
                also = self.window.also(using, RowFilter())
                records = (
                    RowWindow().cover(records, self.window.column, also=also).restrict(records)
                )
            if isinstance(source, str):
                matching = records.filter(**{f"{source}__icontains": text})
                values = set(matching.values_list(source, flat=True)[:_SCANNED_VALUES])
            else:
                sample = records.values(*self._fields(records))[:_SCANNED_ROWS]
                values = {value for each in sample for value in source(self.to_row(each))}
        text = text.casefold()
        found = [value for value in values if value and text in value.casefold()]
        found.sort(key=lambda value: (not value.casefold().startswith(text), value))
        return found[:SUGGESTED_VALUES]

    def _count(self, row_filter: RowFilter, now_ms: int, count_max: int | None) -> int:
        limit = None if count_max is None else count_max + 1
        coverage = self.coverage(row_filter, None, now_ms)
        with query_timeout() as using:
            records = self.records(using, row_filter, now_ms).filter(coverage.condition).order_by()
            if not any(map(self.is_preselection, row_filter.conditions)):
                return records.values("pk")[:limit].count()
            # The database compares unmasked text, so its count would let a viewer guess a secret.
            rows = map(self.to_row, scan(records.values(*self._fields(records)), COUNT_MAX + 1))
            matching = (row for row in rows if _matches(row, row_filter, now_ms))
            return sum(1 for _row in islice(matching, limit))

    def _read(
        self,
        order: SortOrder,
        row_filter: RowFilter,
        cursor: ValueCursor | None,
        *,
        backwards: bool,
        now_ms: int,
        limit: int,
    ) -> list[PositionedRow[Row]]:
        sorted_ms = now_ms if cursor is None else cursor.now_ms
        coverage = self.coverage(row_filter, order, now_ms)
        with query_timeout() as using:
            records = self.records(using, row_filter, now_ms)
            parts = sorted_parts(records, order, cursor, backwards=backwards, now_ms=sorted_ms)
            candidates = self._positioned(map(coverage.restrict, parts), sorted_ms, limit)
            matching = (each for each in candidates if _matches(each.row, row_filter, now_ms))
            found = list(islice(matching, limit))
            rows = self._complete([each.row for each in found], now_ms)
        return [PositionedRow(row, each.cursor) for row, each in zip(rows, found, strict=True)]

    def _positioned(
        self, parts: Iterable[QuerySet[Any]], now_ms: int, batch: int
    ) -> Iterator[PositionedRow[Row]]:
        for part in parts:
            names, key = self._fields(part), part.model._meta.pk.attname
            for record in scan(part.values(*names, SORT_VALUE), batch):
                value = record[SORT_VALUE]
                text = None if value is None else str(value)
                cursor = ValueCursor(now_ms=now_ms, value=text, pk=str(record[key]))
                yield PositionedRow(self.to_row({name: record[name] for name in names}), cursor)

    def _fields(self, records: QuerySet[Any]) -> Sequence[str]:
        return self.fields or columns(records.model)

    def _complete(self, rows: Sequence[Row], now_ms: int) -> Sequence[Row]:
        return rows if self.complete is None else self.complete(rows, now_ms)


def _matches(row: Any, row_filter: RowFilter, now_ms: int) -> bool:
    return not hasattr(row, "matches_term") or row_filter.matches(row, now_ms)
