"""Live lists: filtered rows that are loaded from the database and then updated by events."""

from __future__ import annotations

import asyncio
from bisect import bisect_left, insort
from collections.abc import Callable, Iterable
from typing import Any, Generic, Protocol, TypeVar

from ..database import QueryTimeoutError
from ..format.timestamps import now_ms
from ..limits import LISTS_REREAD_MS, PAGE_ROWS, UNFINISHED_ROWS, VIEW_ROWS, VIEWS
from ..lists.filters import RowFilter
from ..lists.row_protocol import ListRow
from .thread_pool import run_query

_UNFILTERED = RowFilter()
_Read_co = TypeVar("_Read_co", bound=ListRow, covariant=True)


class TooManyViewsError(Exception):
    """This process already serves the maximum number of distinct filters."""


class FirstRowsQuery(Protocol[_Read_co]):
    """A query that returns the first rows of a list, and whether more rows follow."""

    def __call__(
        self, row_filter: RowFilter, *, now_ms: int, limit: int
    ) -> tuple[tuple[_Read_co, ...], bool]: ...


Row = TypeVar("Row", bound=ListRow)


class LiveList(Generic[Row]):
    """The first rows that match a filter, kept sorted as events arrive.

    All sockets with the same filter share one instance. If more rows match than it holds
    (`truncated`), it ignores rows that sort after its last row.
    """

    def __init__(self, row_filter: RowFilter) -> None:
        self.row_filter = row_filter
        self.references = 0
        self.loading = asyncio.Lock()
        self.loaded = False
        self.truncated = False
        self.is_failing = False
        """Whether the last poll failed, so that the rows may be outdated."""
        self.loaded_ms = 0
        self.revision = 0
        """Increases whenever a row or the order changes."""
        self._rows: dict[str, Row] = {}
        self._order: list[tuple[Any, ...]] = []
        self._buffer: list[Row] = []

    @property
    def needs_refill(self) -> bool:
        """Whether the list holds less than a page of rows, although more rows match in the
        database.
        """
        return self.truncated and len(self._order) < PAGE_ROWS

    def invalidate(self) -> None:
        """Discard all rows, so that the list must be loaded again.

        Until `load()` is called, row updates from the event feed are buffered.
        """
        self.loaded, self.truncated = False, False
        self._rows.clear()
        self._order.clear()
        self._buffer.clear()

    def load(self, rows: Iterable[Row], *, truncated: bool, now_ms: int) -> None:
        """Fill the list with rows read from the database.

        Then apply the row updates from the event feed that were buffered while the query ran.
        """
        buffered, self._buffer = self._buffer, []
        self._rows = {row.id: row for row in rows}
        self._order = sorted(row.sort_key for row in self._rows.values())
        self.truncated, self.loaded, self.loaded_ms = truncated, True, now_ms
        self.revision += 1
        for row in buffered:
            self.apply(row, now_ms)

    def apply(self, row: Row, now_ms: int) -> bool:
        """Apply a newer version of one row. Return True if the list changed."""
        if not self.loaded:
            self._buffer.append(row)
            return False
        previous = self._rows.get(row.id)
        if previous is not None and (
            previous.version > row.version or previous.fingerprint == row.fingerprint
        ):
            return False
        belongs = self.row_filter.matches(row, now_ms) and not self._is_beyond_last_row(row)
        if previous is None and not belongs:
            return False
        if previous is not None:
            self._remove(previous)
        if belongs:
            self._insert(row)
        self.revision += 1
        return True

    def tick(self, rows: Iterable[Row], now_ms: int) -> bool:
        """Add and remove rows as time passes, for a time-dependent filter such as `age:>30s`.

        Return True if the list changed.
        """
        if not self.loaded:
            return False
        changed = self.row_filter.slides and self._remove_expired(now_ms)
        if not self.row_filter.depends_on_time:
            rows = ()
        for row in rows:
            previous = self._rows.get(row.id)
            belongs = self.row_filter.matches(row, now_ms)
            if previous is not None and not belongs:
                self._remove(previous)
                changed = True
            elif previous is None and belongs and not self._is_beyond_last_row(row):
                self._insert(row)
                changed = True
        self.revision += changed
        return changed

    def first_page(self) -> list[Row]:
        """Return the rows of the first page, in order."""
        return [self._rows[key[-1]] for key in self._order[:PAGE_ROWS]]

    def _remove_expired(self, now_ms: int) -> bool:
        """Remove the rows that have aged out of a time filter such as `since:15m`.

        Return True if any row was removed.
        """
        expired = [row for row in self._rows.values() if not self.row_filter.matches(row, now_ms)]
        for row in expired:
            self._remove(row)
        return bool(expired)

    def _is_beyond_last_row(self, row: Row) -> bool:
        return self.truncated and bool(self._order) and row.sort_key > self._order[-1]

    def _insert(self, row: Row) -> None:
        self._rows[row.id] = row
        insort(self._order, row.sort_key)
        if len(self._order) > VIEW_ROWS:
            last = self._order.pop()
            del self._rows[last[-1]]
            self.truncated = True

    def _remove(self, row: Row) -> None:
        del self._rows[row.id]
        del self._order[bisect_left(self._order, row.sort_key)]


class LiveListSet(Generic[Row]):
    """Keeps a list page's rows up to date in memory, with one `LiveList` for each filter in use.

    Args:
        first_rows: Reads the first rows of a list. It may raise QueryTimeoutError.
        changes_with_time: Returns whether a row can enter or leave a filter without an event.
        reread_ms: The age at which a list is reloaded. With None, only the feed updates it.
    """

    def __init__(
        self,
        first_rows: FirstRowsQuery[Row],
        *,
        changes_with_time: Callable[[Row], bool],
        reread_ms: int | None = None,
    ) -> None:
        self._first_rows = first_rows
        self._changes_with_time = changes_with_time
        self._reread_ms = reread_ms
        self._views: dict[str, LiveList[Row]] = {}
        self._time_dependent: dict[str, Row] = {}

    @property
    def is_in_use(self) -> bool:
        """Whether any page shows one of the lists."""
        return bool(self._views)

    async def acquire(self, row_filter: RowFilter) -> LiveList[Row]:
        """Return the loaded list for a filter, and increase its reference count.

        Raises:
            QueryTimeoutError: Loading the list took too long.
            TooManyViewsError: The process already serves too many filters.
        """
        key = str(row_filter)
        view = self._views.get(key)
        if view is None:
            if len(self._views) >= VIEWS:
                raise TooManyViewsError(
                    f"This server is already showing {VIEWS} different filters. Try again later."
                )
            view = self._views[key] = LiveList(row_filter)
        view.references += 1
        try:
            await self._load(view)
        except BaseException:
            self.release(view)
            raise
        return view

    def release(self, view: LiveList[Row]) -> None:
        """Decrease the list's reference count, and drop the list when the count reaches zero."""
        view.references -= 1
        if view.references <= 0 and self._views.get(str(view.row_filter)) is view:
            del self._views[str(view.row_filter)]

    def apply(self, row: Row, now: int) -> None:
        """Add, update or remove a changed row in the live list of every filter."""
        if not self._changes_with_time(row):
            self._time_dependent.pop(row.id, None)
        elif row.id in self._time_dependent or len(self._time_dependent) < UNFINISHED_ROWS:
            self._time_dependent[row.id] = row
        for view in self._views.values():
            view.apply(row, now)

    async def tick(self, now: int) -> bool:
        """Re-evaluate time-dependent filters, and reload lists that are outdated or too short.

        Return True if a list changed or was reloaded.
        """
        changed = False
        for view in tuple(self._views.values()):
            changed |= view.tick(self._time_dependent.values(), now)
            if view.needs_refill or (view.loaded and self._is_outdated(view, now)):
                view.invalidate()
            changed |= await self._try_load(view)
        return changed

    async def reload(self) -> None:
        """Reload every list from the database."""
        for view in self._views.values():
            view.invalidate()
        rows, _ = await run_query(
            self._first_rows, _UNFILTERED, now_ms=now_ms(), limit=UNFINISHED_ROWS
        )
        self._time_dependent = {row.id: row for row in rows if self._changes_with_time(row)}
        for view in tuple(self._views.values()):
            await self._try_load(view)

    def _is_outdated(self, view: LiveList[Row], now: int) -> bool:
        # Rows enter a range such as `until:15m` without an event.
        reread_ms = self._reread_ms or (LISTS_REREAD_MS if view.row_filter.slides else None)
        return reread_ms is not None and now - view.loaded_ms > reread_ms

    async def _try_load(self, view: LiveList[Row]) -> bool:
        """Load the list from the database unless it is already loaded. Return True if loaded now.

        If the query times out, return False. The next `tick()` tries again.
        """
        try:
            return await self._load(view)
        except QueryTimeoutError:
            return False

    async def _load(self, view: LiveList[Row]) -> bool:
        async with view.loading:
            if view.loaded:
                return False
            now = now_ms()
            rows, more = await run_query(
                self._first_rows, view.row_filter, now_ms=now, limit=VIEW_ROWS
            )
            view.load(rows, truncated=more, now_ms=now)
            return True


class PolledListSet(LiveListSet[Any]):
    """Lists of a table that the observer does not write. Every tick requests their first page.

    The rows need only `id`, `fingerprint`, `sort_key` and `to_json()`.
    """

    def __init__(self, first_rows: FirstRowsQuery[Any]) -> None:
        super().__init__(first_rows, changes_with_time=lambda row: False)

    async def tick(self, now: int) -> bool:
        changed = False
        for view in tuple(self._views.values()):
            changed |= await self._try_load(view)
        return changed

    async def reload(self) -> None:
        """Do nothing, because lost events do not affect these lists."""

    async def _load(self, view: LiveList[Any]) -> bool:
        async with view.loading:
            now = now_ms()
            try:
                rows, more = await run_query(
                    self._first_rows, view.row_filter, now_ms=now, limit=PAGE_ROWS
                )
            except QueryTimeoutError:
                was_failing = view.is_failing
                view.is_failing = True
                return not was_failing
            view.is_failing = False
            view.load(rows, truncated=more, now_ms=now)
            return True
