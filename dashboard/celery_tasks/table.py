"""Reads the list of Celery tasks, which merges the newest rows of every database."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final, Self, TypeVar

from django.db.models import QuerySet
from django.db.models.functions import Coalesce

from coordination.admin_base.windows import Coverage, RowWindow
from coordination.celery_outbox.operator import listing
from coordination.celery_outbox.operator.databases import DatabaseResults, in_each
from coordination.celery_outbox.row_changes import messages
from coordination.celery_outbox.tables import CeleryMessage

from ..database import query_timeout
from ..lists.conditions import time_at
from ..lists.filters import RowFilter
from ..lists.pagination import ListQueries, seek
from ..lists.sorting import SortOrder
from ..lists.tables import SUGGESTED_VALUES, RecordTable
from .filter_terms import NAME_COLUMNS, STATES, named_states, to_condition
from .rows import CeleryMessageRow

T = TypeVar("T")

_SCANNED_ROWS: Final = 2_000
_TIME_DIGITS_MAX: Final = 18


def read_each(call: Callable[[str], T]) -> DatabaseResults[T]:
    """Like `in_each`, with the time limit of a page's queries. Raises QueryTimeoutError."""

    def limited(using: str) -> T:
        with query_timeout():
            return call(using)

    return in_each(limited)


def count_by_state(_now_ms: int) -> dict[str, int]:
    """Count the rows of each state in the databases that answer."""
    total = sum(read_each(listing.count_by_state).found.values(), Counter[str]())
    return {state: total[state] for state in STATES}


@dataclass(frozen=True, slots=True)
class CeleryCursor:
    """A position in the list."""

    sort_values: tuple[int, str]

    def __str__(self) -> str:
        return "{}-{}".format(*self.sort_values)

    @classmethod
    def parse(cls, text: str) -> Self | None:
        """Parse a cursor from a URL parameter. Return None if it is invalid."""
        created_us, _dash, row_id = text.partition("-")
        is_time = created_us.isdecimal() and len(created_us) <= _TIME_DIGITS_MAX
        return cls((int(created_us), row_id)) if is_time and row_id.isalnum() else None


@dataclass(frozen=True, kw_only=True)
class CeleryTable(RecordTable[CeleryMessageRow]):
    """The rows of all databases, for one request. It has one order."""

    is_export: bool = False
    unreadable: set[str] = field(default_factory=set)
    """The databases whose rows are missing from what was read."""
    _coverages: dict[tuple[str, RowFilter], Coverage] = field(default_factory=dict)

    def newest_first(self) -> ListQueries[CeleryMessageRow, CeleryCursor]:
        """Return the queries of the list."""
        return ListQueries(
            read=self._read_page,
            cursor_of=lambda row: CeleryCursor((row.created_us, row.id)),
            cursor_from=CeleryCursor.parse,
            counts=count_by_state,
        )

    def coverage(self, row_filter: RowFilter, order: SortOrder | None, now_ms: int) -> Coverage:
        covered = self._read_all(lambda using: [self._cover(using, row_filter)])
        starts = [each.start for each in covered if each.is_partial]
        if not starts:
            return Coverage()
        return replace(Coverage(), window=row_filter.window, start=time_at(us=max(starts)))

    def rows_by_id(self, ids: Sequence[str], now_ms: int) -> Sequence[CeleryMessageRow]:
        return self._read_all(lambda using: _rows(messages(using).filter(pk__in=ids)))

    def suggest(self, key: str, text: str, now_ms: int) -> list[str]:
        if key not in NAME_COLUMNS:
            return []
        values = self._read_all(partial(_newest_values, NAME_COLUMNS[key]))
        found = {value for value in values if value and text.casefold() in value.casefold()}
        return sorted(found)[:SUGGESTED_VALUES]

    def _read_page(
        self,
        row_filter: RowFilter,
        cursor: CeleryCursor | None,
        *,
        backwards: bool,
        now_ms: int,
        limit: int,
    ) -> list[CeleryMessageRow]:
        def read(using: str) -> list[CeleryMessageRow]:
            rows = messages(using).filter(to_condition(row_filter))
            column = "created_us"
            if not self._follows_index(row_filter):
                # The index of the order could lead through the whole table to a few matches.
                rows = rows.alias(at_us=Coalesce(column, column))
                rows, column = rows.filter(self._cover(using, row_filter).condition), "at_us"
            return _rows(seek(rows, (f"-{column}", "-id"), cursor, backwards=backwards), limit)

        found = self._read_all(read)
        return sorted(found, key=lambda row: (row.created_us, row.id), reverse=not backwards)[
            :limit
        ]

    def _follows_index(self, row_filter: RowFilter) -> bool:
        return all(term.time for term in row_filter.conditions)

    def _cover(self, using: str, row_filter: RowFilter) -> Coverage:
        if self._follows_index(row_filter):
            return Coverage()
        if (using, row_filter) not in self._coverages:
            self._coverages[using, row_filter] = listing.cover(
                using,
                RowWindow(None) if self.is_export else row_filter.window,
                period=to_condition(row_filter, only_time=True),
                states=named_states(row_filter),
                task_ids=row_filter.texts,
            )
        return self._coverages[using, row_filter]

    def _read_all(self, read: Callable[[str], Sequence[T]]) -> list[T]:
        results = read_each(read)
        self.unreadable.update(results.errors)
        return [item for items in results.found.values() for item in items]


def _rows(stored: QuerySet[CeleryMessage], limit: int | None = None) -> list[CeleryMessageRow]:
    return [CeleryMessageRow.of(each, stored.db) for each in stored.defer("payload")[:limit]]


def _newest_values(column: str, using: str) -> list[str]:
    newest = messages(using).order_by("-created_us")
    return list(newest.values_list(column, flat=True)[:_SCANNED_ROWS])
