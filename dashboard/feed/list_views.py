"""Loads the rows of a live list. All sockets with the same list and filter share one view."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Protocol

from ..format.timestamps import now_ms
from ..limits import LISTS_REREAD_MS, PAGE_ROWS, UNFINISHED_ROWS, VIEW_ROWS
from ..lists.filters import RowFilter
from ..lists.row_protocol import ListRow
from .items import ObjectRow
from .live_lists import LiveList
from .shared_views import SharedView
from .thread_pool import run_query


class FirstRowsQuery[Row: ListRow](Protocol):
    """A query that returns the first rows of a list, and whether more rows follow."""

    def __call__(
        self, row_filter: RowFilter, *, now_ms: int, limit: int
    ) -> tuple[tuple[Row, ...], bool]: ...


@dataclass(frozen=True, slots=True)
class ListEvents:
    """Describes the events that update a list."""

    object_kind: str
    changes_with_time: Callable[[Any], bool]
    """Returns whether a row can enter or leave a filter without an event."""
    are_complete: bool = False
    """Whether every change of a record emits an event, so that the list need not be read again."""


class PolledListView(SharedView):
    """A list whose rows emit no events, so that every refresh requests its first page."""

    def __init__(self, name: str, row_filter: RowFilter, first_rows: FirstRowsQuery[Any]) -> None:
        super().__init__(name, str(row_filter))
        self.rows = LiveList[Any](row_filter)
        self._first_rows = first_rows

    async def refresh(self, as_of_ms: int, *, must_reload: bool) -> None:
        rows, has_more = await run_query(
            self.kind, self._first_rows, self.rows.row_filter, now_ms=now_ms(), limit=PAGE_ROWS
        )
        self.rows.load(rows, truncated=has_more)
        self.revision += 1


class EventDrivenListView(SharedView):
    """A list that is loaded from the database and then updated by events."""

    def __init__(
        self, name: str, row_filter: RowFilter, first_rows: FirstRowsQuery[Any], events: ListEvents
    ) -> None:
        super().__init__(name, str(row_filter), follows=events.object_kind)
        self.rows = LiveList[Any](row_filter)
        self._first_rows = first_rows
        self._events = events
        self._loaded_ms = 0
        self._time_dependent: dict[str, ObjectRow] = {}
        """Rows that may enter or leave the filter only because time passes."""
        self._arrived: list[ObjectRow] | None = None
        """The rows that have arrived since the running query began."""

    def apply_row(self, row: ObjectRow, as_of_ms: int) -> None:
        if self._arrived is not None:
            self._arrived.append(row)
        self._track(row)
        self.revision += self.rows.apply(row, as_of_ms)

    async def refresh(self, as_of_ms: int, *, must_reload: bool) -> None:
        self.revision += self.rows.tick(self._time_dependent.values(), as_of_ms)
        if must_reload or self.rows.needs_refill or self._is_outdated(as_of_ms):
            await self._load(as_of_ms)

    def _is_outdated(self, as_of_ms: int) -> bool:
        row_filter = self.rows.row_filter
        if self._events.are_complete and not (row_filter.slides or row_filter.depends_on_time):
            return False
        return as_of_ms - self._loaded_ms > LISTS_REREAD_MS

    async def _load(self, as_of_ms: int) -> None:
        row_filter = self.rows.row_filter
        candidates: tuple[Any, ...] = ()
        arrived: list[ObjectRow] = []
        self._arrived = arrived
        try:
            if row_filter.depends_on_time:
                candidates, _ = await self._read(RowFilter(), as_of_ms)
            rows, has_more = await self._read(row_filter, as_of_ms)
        finally:
            self._arrived = None
        self.rows.load(rows, truncated=has_more)
        self._time_dependent.clear()
        for row in (*candidates, *rows):
            self._track(row)
        for row in arrived:
            self.apply_row(row, as_of_ms)
        self._loaded_ms = as_of_ms
        self.revision += 1

    async def _read(self, row_filter: RowFilter, as_of_ms: int) -> tuple[tuple[Any, ...], bool]:
        return await run_query(
            self.kind, self._first_rows, row_filter, now_ms=as_of_ms, limit=VIEW_ROWS
        )

    def _track(self, row: ObjectRow) -> None:
        if not (self.rows.row_filter.depends_on_time and self._events.changes_with_time(row)):
            self._time_dependent.pop(row.id, None)
        elif row.id in self._time_dependent or len(self._time_dependent) < UNFINISHED_ROWS:
            self._time_dependent[row.id] = row
