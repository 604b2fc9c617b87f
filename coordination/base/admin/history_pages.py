"""Splits the history of one object into pages, newest first, for the admin and the dashboard."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any, Final, Self

from django.db.models import QuerySet
from django.http import HttpRequest

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND: Final = timedelta(microseconds=1)
# The digits fit a `datetime` in microseconds, and the key is checked by its reader.
_CURSOR: Final = re.compile(r"([0-9]{1,17})\.([!-~]{1,255})")
_NUMBER: Final = re.compile(r"[0-9]{1,19}")


@dataclass(frozen=True, slots=True)
class HistoryCursor:
    """The last row of a page. The next page starts below it, whatever has been added since."""

    position: int
    """The row's time in epoch microseconds, or another number that grows with time."""
    key: str
    """Orders the rows that have the same position."""

    @classmethod
    def at(cls, time: datetime, key: object) -> Self:
        """Return the cursor at a row with this time."""
        return cls((time.astimezone(UTC) - _EPOCH) // _MICROSECOND, str(key))

    @classmethod
    def requested(cls, request: HttpRequest, history: str) -> Self | None:
        """Return the cursor in the URL parameter `history`, or None if it is missing or invalid."""
        match = _CURSOR.fullmatch(request.GET.get(history, ""))
        return match and cls(int(match[1]), match[2])

    def __str__(self) -> str:
        return f"{self.position}.{self.key}"

    @property
    def number(self) -> int:
        """The key as a 64-bit number, or 0 if it is none."""
        return min(int(self.key), 2**63 - 1) if _NUMBER.fullmatch(self.key) else 0


@dataclass(frozen=True, slots=True)
class HistoryPage[Row]:
    """Consecutive rows of a history, newest first."""

    rows: tuple[Row, ...]
    older: str = ""
    """The cursor of the next page, or "" at the end of the history."""

    def converted[Other](self, convert: Callable[[Row], Other]) -> HistoryPage[Other]:
        """Return the same page with converted rows."""
        return HistoryPage(tuple(map(convert, self.rows)), self.older)


def cut_page[Row](
    rows: Sequence[Row], size: int, cursor_of: Callable[[Row], HistoryCursor]
) -> HistoryPage[Row]:
    """Return the first `size` rows. Pass at least one more, if the history has it."""
    older = str(cursor_of(rows[size - 1])) if len(rows) > size else ""
    return HistoryPage(tuple(rows[:size]), older)


def rows_below(
    rows: QuerySet[Any, Any], cursor: HistoryCursor | None, *, time: str, number: str
) -> QuerySet[Any, Any]:
    """Return the rows that follow the cursor, in descending order of these two columns."""
    ordered = rows.order_by(f"-{time}", f"-{number}")
    if cursor is None:
        return ordered
    moment = _EPOCH + cursor.position * _MICROSECOND
    shown = {time: moment, f"{number}__gte": cursor.number}
    return ordered.filter(**{f"{time}__lte": moment}).exclude(**shown)


def page_links(request: HttpRequest, history: str, older: str) -> dict[str, str]:
    """Return the URLs of a history's `newest` and next `older` page, or "" where there is none."""
    query = request.GET.copy()
    query.pop(history, None)
    is_first = HistoryCursor.requested(request, history) is None
    newest_url = "" if is_first else f"?{query.urlencode()}#{history}"
    query[history] = older
    older_url = older and f"?{query.urlencode()}#{history}"
    return {"history": history, "newest": newest_url, "older": older_url}
