"""Keyset pagination for all lists.

A cursor holds the sort key of a row, so rows that are added or removed between requests cause no
repeated or skipped rows.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Any, Final, Protocol, Self

from django.db.models import Model, Q, QuerySet
from django.db.models.functions import Collate

from coordination.runtime.clock import monotonic

from ..database import QueryTimeoutError
from ..limits import PAGE_ROWS, QUERY_S
from .filters import FilterableRow, RowFilter

# Fetch extra rows for time-dependent filters, because the in-memory test may reject some.
_OVERFETCH_FACTOR: Final = 2


class PageQuery[Row, Cursor](Protocol):
    """A query for the rows after a cursor, or for the rows before it if `backwards` is set.

    Without a cursor, the query returns the first rows of the list.
    """

    def __call__(
        self,
        row_filter: RowFilter,
        cursor: Cursor | None,
        *,
        backwards: bool,
        now_ms: int,
        limit: int,
    ) -> Iterable[Row]:
        """Return at most `limit` rows, nearest to the cursor first. May raise QueryTimeoutError."""


class SortCursor(Protocol):
    """A keyset pagination cursor that provides the values of the sort columns at its position."""

    @property
    def sort_values(self) -> Sequence[Any]:
        """The values of the sort columns at the cursor."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RowPage[Row, Cursor]:
    """One page of rows, with the cursors of the next and previous pages if they exist."""

    rows: tuple[Row, ...]
    older: Cursor | None
    newer: Cursor | None


@dataclass(frozen=True, slots=True, kw_only=True)
class ListQueries[Row, Cursor]:
    """The functions that read and count a list's rows, and build and parse its page cursors."""

    read: PageQuery[Row, Cursor]
    cursor_of: Callable[[Row], Cursor]
    cursor_from: Callable[[str], Cursor | None]
    """Parses a cursor from a URL parameter, and returns None if it is invalid."""
    counts: Callable[[int], dict[str, int]]
    """Returns the count of each quick filter, given the current time in milliseconds."""

    def first(
        self, row_filter: RowFilter, *, now_ms: int, limit: int
    ) -> tuple[tuple[Row, ...], bool]:
        """Return the first `limit` rows, and whether more rows follow.

        Raises:
            QueryTimeoutError: The filter had to scan too many rows.
        """
        rows = tuple(self.read(row_filter, None, backwards=False, now_ms=now_ms, limit=limit + 1))
        return rows[:limit], len(rows) > limit

    def page(
        self,
        row_filter: RowFilter,
        *,
        now_ms: int,
        older: Cursor | None = None,
        newer: Cursor | None = None,
    ) -> RowPage[Row, Cursor]:
        """Return the page after the cursor `older`, the page before `newer`, or the first page.

        Raises:
            QueryTimeoutError: The filter had to scan too many rows.
        """
        if newer is not None:
            rows = tuple(
                self.read(row_filter, newer, backwards=True, now_ms=now_ms, limit=PAGE_ROWS + 1)
            )
            more, rows = len(rows) > PAGE_ROWS, rows[:PAGE_ROWS][::-1]
            return RowPage(
                rows=rows,
                older=self.cursor_of(rows[-1]) if rows else None,
                newer=self.cursor_of(rows[0]) if more else None,
            )
        rows = tuple(
            self.read(row_filter, older, backwards=False, now_ms=now_ms, limit=PAGE_ROWS + 1)
        )
        more, rows = len(rows) > PAGE_ROWS, rows[:PAGE_ROWS]
        return RowPage(
            rows=rows,
            older=self.cursor_of(rows[-1]) if more else None,
            newer=self.cursor_of(rows[0]) if older is not None and rows else None,
        )


def columns(record: type[Model]) -> tuple[str, ...]:
    """Return the names of a record model's columns."""
    return tuple(field.attname for field in record._meta.concrete_fields)


def seek(
    queryset: QuerySet[Any], order: Sequence[str], cursor: SortCursor | None, *, backwards: bool
) -> QuerySet[Any]:
    """Restrict a queryset to the rows after the cursor, or before it with `backwards`, nearest
    first.
    """
    descending = {column.removeprefix("-"): column.startswith("-") != backwards for column in order}
    beyond, tie = Q(), Q()
    if cursor is not None:
        for (column, is_descending), value in zip(
            descending.items(), cursor.sort_values, strict=True
        ):
            beyond |= tie & Q(**{f"{column}__{'lt' if is_descending else 'gt'}": value})
            tie &= Q(**{column: value})
        # An index scan cannot start at a position that is given only by alternatives.
        first, is_descending = next(iter(descending.items()))
        beyond &= Q(**{f"{first}__{'lte' if is_descending else 'gte'}": cursor.sort_values[0]})
    return queryset.filter(beyond).order_by(
        *(f"-{c}" if is_descending else c for c, is_descending in descending.items())
    )


def matching_rows[Row: FilterableRow](
    queryset: QuerySet[Any],
    read: Callable[[Mapping[str, Any]], Row],
    *,
    row_filter: RowFilter,
    now_ms: int,
    limit: int,
) -> list[Row]:
    """Convert records to rows with `read`, and return the first `limit` that match the filter."""
    batch = limit * _OVERFETCH_FACTOR if row_filter.depends_on_time else limit
    rows = map(read, scan(queryset.values(*columns(queryset.model)), batch))
    return list(islice((row for row in rows if row_filter.matches(row, now_ms)), limit))


def scan(queryset: QuerySet[Any, Any], batch: int) -> Iterator[Any]:
    """Yield the rows of an ordered queryset, reading further batches only as they are consumed.

    Each query starts again at the first row, with twice the previous limit, and rows that were
    already yielded are left out. Unlike with OFFSET, a change of order between two queries does not
    repeat or skip rows.

    Raises:
        QueryTimeoutError: The caller is still consuming rows after `QUERY_S`.
    """
    deadline = monotonic() + QUERY_S
    key = queryset.model._meta.pk.attname
    seen: set[object] = set()
    while batch:
        rows = list(queryset[:batch])
        yield from (row for row in rows if row[key] not in seen)
        if len(rows) < batch:
            return
        if monotonic() > deadline:
            raise QueryTimeoutError(f"The database query timed out after {QUERY_S:g} s.")
        seen.update(row[key] for row in rows)
        batch *= 2


RANK_ORDER: Final = ("rank", "name_c", "key_c")
BYTEWISE_NAMES: Final = {"name_c": Collate("name", "C"), "key_c": Collate("key", "C")}
"""Annotations that sort names bytewise, as Python and JavaScript do."""
_RANK_CURSOR: Final = re.compile(r"^([0-3])\.(\S{1,100} .{1,204})$")


class RankedRow(Protocol):
    """A row of a list that is ordered by rank (a priority group, lowest first), then by name."""

    @property
    def key(self) -> str: ...

    @property
    def sort_key(self) -> tuple[int, str, str]: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class RankCursor:
    """A pagination cursor for a list that is ordered by rank (a priority group), then by name."""

    rank: int
    key: str

    @classmethod
    def of(cls, row: RankedRow) -> Self:
        """Return the cursor at `row`."""
        return cls(rank=row.sort_key[0], key=row.key)

    @classmethod
    def parse(cls, text: str) -> Self | None:
        """Parse a cursor from a URL parameter. Return None if it is invalid."""
        match = _RANK_CURSOR.match(text) if text.isprintable() else None
        return match and cls(rank=int(match[1]), key=match[2])

    def __str__(self) -> str:
        return f"{self.rank}.{self.key}"

    @property
    def sort_values(self) -> tuple[int, str, str]:
        """The rank (priority group), name and key of the row that the cursor points to."""
        # The key of a counter has the name in braces if it contains a space.
        return self.rank, self.key.partition(" ")[2].strip("{}"), self.key
