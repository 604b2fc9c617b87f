"""Bounds what a list reads, for the admin and the dashboard.

A count stops at a cap. A search or sort that no index serves covers a window: the newest rows, and
those that must never be left out. The page says so, and links to a wider window.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import Any, Final

from django.db.models import F, Q, QuerySet
from django.db.models.functions import Coalesce
from django.utils.translation import gettext as _

COUNT_MAX: Final = 1_000
"""Counting stops above this number, and pages show "1,000+"."""
WINDOW_ROWS: Final = 5_000
WIDENING_FACTOR: Final = 10
WINDOW_KEY: Final = "window"
"""The filter key or URL parameter that holds the size of a window."""

_ALL: Final = "all"
_SIZE: Final = re.compile(r"[1-9][0-9]{0,11}")


def up_to_cap(rows: QuerySet[Any]) -> QuerySet[Any, Any]:
    """Return the keys of at most `COUNT_MAX + 1` rows, for counting.

    The order is kept. That of an index stops the database from scanning the table for matches.
    """
    return rows.values("pk")[: COUNT_MAX + 1]


@dataclass(frozen=True, slots=True)
class RowWindow:
    """How many of the newest rows a search or sort covers. None stands for all rows."""

    rows: int | None = field(default_factory=lambda: WINDOW_ROWS)

    @classmethod
    def parse(cls, text: str) -> RowWindow:
        """Parse a number of rows or `all`. Raise ValueError for any other text."""
        if text == _ALL:
            return cls(None)
        if not _SIZE.fullmatch(text):
            message = _("“{value}” is not a valid window. Use a number such as 50000, or “all”.")
            raise ValueError(message.format(value=text[:40]))
        return cls(int(text))

    def __str__(self) -> str:
        return _ALL if self.rows is None else str(self.rows)

    @property
    def wider(self) -> RowWindow:
        """The window that a page offers next."""
        return self if self.rows is None else RowWindow(self.rows * WIDENING_FACTOR)

    def cover(self, scope: QuerySet[Any], column: str, *, also: Q | None = None) -> Coverage:
        """Find the newest rows of `scope` by an indexed column, with one query.

        Args:
            also: Rows that are covered at any age. Each alternative in it needs an index.
        """
        if self.rows is None:
            return Coverage()
        newest = scope.filter(**{f"{column}__isnull": False}).order_by(f"-{column}")
        match list(newest.values_list(column, flat=True)[self.rows - 1 : self.rows + 1]):
            case [start, _first_outside]:
                condition = Q(**{f"{column}__gte": start}) | (also or Q())
                return Coverage(window=self, start=start, condition=condition)
        return Coverage()


@dataclass(frozen=True, slots=True, kw_only=True)
class Coverage:
    """The rows that a window covers. By default, these are all rows."""

    window: RowWindow = field(default_factory=lambda: RowWindow(None))
    start: Any = None
    """The oldest value of the window's column that is covered, or None if all are."""
    condition: Q = field(default_factory=Q)

    @property
    def is_partial(self) -> bool:
        """Whether older rows are left out, which the page must say."""
        return self.start is not None

    def restrict(self, rows: QuerySet[Any]) -> QuerySet[Any]:
        """Return the covered part of `rows`. Order them first.

        The database must read the window and then sort it. If it could use an index for the order,
        it might follow that index through the whole table.
        """
        covered = rows.filter(self.condition)
        match covered.query.order_by:
            case [str(first), *others] if self.is_partial:
                column = F(first.removeprefix("-"))
                unindexed = Coalesce(column, column)
                leading = unindexed.desc() if first.startswith("-") else unindexed.asc()
                return covered.order_by(leading, *others)
        return covered

    @property
    def notice(self) -> str:
        """The sentence that states a partial window."""
        message = _("This list covers the {count} most recent rows. Older rows may be missing.")
        return message.format(count=f"{self.window.rows:,}")

    @property
    def wider_label(self) -> str:
        """The text of the link that widens a partial window."""
        return _("Cover {count} rows").format(count=f"{self.window.wider.rows:,}")
