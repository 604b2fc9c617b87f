"""The rows of a live list in memory."""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Iterable
from typing import Any

from ..limits import PAGE_ROWS, VIEW_ROWS
from ..lists.filters import RowFilter
from ..lists.row_protocol import ListRow


class LiveList[Row: ListRow]:
    """The first rows that match a filter, kept sorted as events arrive.

    If more rows match than it holds (`truncated`), it ignores rows that sort after its last row.
    """

    def __init__(self, row_filter: RowFilter) -> None:
        self.row_filter = row_filter
        self.truncated = False
        self._rows: dict[str, Row] = {}
        self._order: list[tuple[Any, ...]] = []

    @property
    def needs_refill(self) -> bool:
        """Whether the list holds less than a page of rows, although more rows match in the
        database.
        """
        return self.truncated and len(self._order) < PAGE_ROWS

    def load(self, rows: Iterable[Row], *, truncated: bool) -> None:
        """Replace the rows with those read from the database."""
        self._rows = {row.id: row for row in rows}
        self._order = sorted(row.sort_key for row in self._rows.values())
        self.truncated = truncated

    def apply(self, row: Row, now_ms: int) -> bool:
        """Apply a newer version of one row. Return True if the list changed."""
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
        return True

    def tick(self, rows: Iterable[Row], now_ms: int) -> bool:
        """Add and remove rows as time passes, for a time-dependent filter such as `age:>30s`.

        Return True if the list changed.
        """
        changed = self.row_filter.slides and self._remove_expired(now_ms)
        for row in rows:
            previous = self._rows.get(row.id)
            belongs = self.row_filter.matches(row, now_ms)
            if previous is not None and not belongs:
                self._remove(previous)
                changed = True
            elif previous is None and belongs and not self._is_beyond_last_row(row):
                self._insert(row)
                changed = True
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
