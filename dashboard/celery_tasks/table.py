"""Reads the list of Celery tasks, which merges the newest rows of every database."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import cache, partial
from typing import Final, Self

from django.db.models import QuerySet
from django.db.models.functions import Coalesce
from django.utils.text import Truncator
from django.utils.translation import gettext as _

from coordination.base.admin.task_search import TaskSearchResult
from coordination.base.admin.windows import Coverage, RowWindow
from coordination.celery_outbox.core.states import CeleryState
from coordination.celery_outbox.operator import listing
from coordination.celery_outbox.operator.databases import DatabaseResults, in_each
from coordination.celery_outbox.operator.message_filter import CeleryFilter, combined_search
from coordination.celery_outbox.operator.row_texts import LARGE_COLUMNS, RowTexts, read_texts
from coordination.celery_outbox.operator.shown_states import PENDING_STATES, UNSTARTED
from coordination.celery_outbox.row_changes import messages
from coordination.celery_outbox.tables import CeleryMessage

from ..database import query_timeout
from ..limits import COUNT_MAX
from ..lists.conditions import time_at
from ..lists.filters import FilterError, RowFilter
from ..lists.pagination import ListQueries, seek
from ..lists.quick_filters import Facets
from ..lists.sorting import SortOrder
from ..lists.tables import SUGGESTED_VALUES, RecordTable
from .filter_terms import NAME_COLUMNS, STATES, to_message_filter
from .rows import CeleryMessageRow

_ARGUMENT_CHARS: Final = 200
_SCANNED_ROWS: Final = 2_000
_TIME_DIGITS_MAX: Final = 18


def read_each[T](call: Callable[[str], T]) -> DatabaseResults[T]:
    """Like `in_each`, with the time limit of a page's queries. Raises QueryTimeoutError."""

    def limited(using: str) -> T:
        with query_timeout():
            return call(using)

    return in_each(limited)


def count_by_state(_now_ms: int) -> dict[str, int]:
    """Count the rows of each stored and shown state in the databases that answer.

    A backlog may leave the count of a shown state unknown, which is then missing.
    """
    found = read_each(_count).found.values()
    total = sum((counts for counts, _is_complete in found), Counter[str]())
    is_complete = all(is_complete for _counts, is_complete in found)
    known = [state for state in PENDING_STATES if is_complete or total[state] > COUNT_MAX]
    return {str(state): total[state] for state in (*CeleryState, *known)}


def _count(using: str) -> tuple[Counter[str], bool]:
    stored = listing.count_by_state(using)
    if not any(stored[state] for state in UNSTARTED):
        return stored, True
    pending, is_complete = listing.count_pending(using)
    return stored + pending, is_complete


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
    _filters: dict[tuple[str, RowFilter], CeleryFilter] = field(default_factory=dict)

    def newest_first(self) -> ListQueries[CeleryMessageRow, CeleryCursor]:
        """Return the queries of the list."""
        return ListQueries(
            read=self._read_page,
            cursor_of=lambda row: CeleryCursor((row.created_us, row.id)),
            cursor_from=CeleryCursor.parse,
            counts=count_by_state,
        )

    def coverage(self, row_filter: RowFilter, order: SortOrder | None, now_ms: int) -> Coverage:
        if self._follows_index(row_filter):
            return Coverage()
        covered = self._read_all(lambda using: [self._filter(using, row_filter).coverage])
        starts = [each.start for each in covered if each.is_partial]
        if not starts:
            return Coverage()
        return replace(Coverage(), window=row_filter.window, start=time_at(us=max(starts)))

    def count_facets(self, facets: Facets, row_filter: RowFilter, now_ms: int) -> dict[str, int]:
        @cache
        def of_every_state(using: str) -> CeleryFilter:
            # The tab of a state reaches older rows of that state than the whole list does.
            chosen = self._filter(using, row_filter)
            return replace(chosen, states=STATES) if chosen.coverage.is_partial else chosen

        found = read_each(lambda using: of_every_state(using).count_by_state(STATES)).found
        search = combined_search(map(of_every_state, found))
        if search and search.cutoff:
            return {}
        return {state: sum(counts[state] for counts in found.values()) for state in STATES}

    def search(self, row_filter: RowFilter) -> TaskSearchResult | None:
        """Return what the search for the filter's text has left out, if it has any text."""
        read = (key for key in self._filters if key[0] not in self.unreadable)
        return combined_search(self._filters[key] for key in read if key[1] == row_filter)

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
            chosen = self._filter(using, row_filter)
            rows = chosen.rows
            column = "created_us"
            if not self._follows_index(row_filter):
                # The index of the order could lead through the whole table to a few matches.
                rows = rows.alias(at_us=Coalesce(column, column))
                rows, column = rows.filter(chosen.in_window()), "at_us"
            return _rows(seek(rows, (f"-{column}", "-id"), cursor, backwards=backwards), limit)

        found = self._read_all(read)
        found.sort(key=lambda row: (row.created_us, row.id), reverse=not backwards)
        if not self.is_export:
            return self._add_texts(found[:limit])
        if (search := self.search(row_filter)) and search.cutoff:
            raise FilterError(
                _("There are too many tasks to search for an export. Add since:, state: or task:.")
            )
        return found[:limit]

    def _add_texts(self, rows: Sequence[CeleryMessageRow]) -> list[CeleryMessageRow]:
        def read(using: str) -> list[tuple[str, RowTexts]]:
            ids = [row.id for row in rows if row.database == using]
            return list(read_texts(ids, using=using).items())

        texts = dict(self._read_all(read)) if rows else {}
        return [_with_texts(row, texts.get(row.id)) for row in rows]

    def _follows_index(self, row_filter: RowFilter) -> bool:
        return all(term.time for term in row_filter.conditions)

    def _filter(self, using: str, row_filter: RowFilter) -> CeleryFilter:
        """Return the filter's translation, which remembers its window and its search."""
        if (using, row_filter) not in self._filters:
            applied = row_filter.with_window(RowWindow(None)) if self.is_export else row_filter
            self._filters[using, row_filter] = to_message_filter(applied, using)
        return self._filters[using, row_filter]

    def _read_all[T](self, read: Callable[[str], Sequence[T]]) -> list[T]:
        results = read_each(read)
        self.unreadable.update(results.errors)
        return [item for items in results.found.values() for item in items]


def _rows(stored: QuerySet[CeleryMessage], limit: int | None = None) -> list[CeleryMessageRow]:
    return [CeleryMessageRow.of(each, stored.db) for each in stored.defer(*LARGE_COLUMNS)[:limit]]


def _with_texts(row: CeleryMessageRow, texts: RowTexts | None) -> CeleryMessageRow:
    if texts is None:  # the row was pruned meanwhile
        return replace(row, error_line=row.error)
    arguments = texts.arguments and Truncator(texts.arguments).chars(_ARGUMENT_CHARS)
    return replace(row, has_payload=texts.has_payload, arguments=arguments, error_line=texts.error)


def _newest_values(column: str, using: str) -> list[str]:
    newest = messages(using).order_by("-created_us")
    return list(newest.values_list(column, flat=True)[:_SCANNED_ROWS])
