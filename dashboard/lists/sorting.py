"""Sort a queryset by any column, with keyset pagination.

Rows without a value come last in both directions, and the primary key breaks ties.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final, Self

from django.core.exceptions import ValidationError
from django.db.models import F, Q, QuerySet
from django.db.models.expressions import Combinable
from django.utils.translation import gettext as _

from coordination.translatable import Text

from .filters import FilterError

SORT_VALUE: Final = "sort_value"
"""The annotation that holds the value of the sort column."""
_LATEST_MS: Final = 10**14


@dataclass(frozen=True, slots=True, kw_only=True)
class SortColumn:
    """A column that a list can be sorted by."""

    key: str
    """The column's name in the URL (`?sort=-key`) and in the template (`{{ sorts.key }}`)."""
    label: Text
    by: str | Combinable | Callable[[int], Any]
    """A field name, an expression, or a function of the current time that returns an expression."""
    descending: bool = False
    """Whether the first click sorts in descending order, as suits numbers and times."""
    css: str = ""
    """The classes of the column's header."""

    def expression(self, now_ms: int) -> Any:
        """Return the SQL expression to sort by."""
        if isinstance(self.by, str):
            return F(self.by)
        return self.by if isinstance(self.by, Combinable) else self.by(now_ms)


@dataclass(frozen=True, slots=True, kw_only=True)
class SortOrder:
    """A column and a direction. `str()` returns the value of the URL's `sort` parameter."""

    column: SortColumn
    descending: bool

    def __str__(self) -> str:
        return f"{'-' if self.descending else ''}{self.column.key}"

    @property
    def description(self) -> str:
        """The order in words, for the table's caption."""
        message = _("by {column}, descending") if self.descending else _("by {column}, ascending")
        return message.format(column=self.column.label)


def parse_sort(text: str, columns: Sequence[SortColumn]) -> SortOrder | None:
    """Parse `name` or `-name`. Return None for an empty text.

    Raises:
        FilterError: The list has no such column.
    """
    if not text:
        return None
    for column in columns:
        if column.key == text.removeprefix("-").lower():
            return SortOrder(column=column, descending=text.startswith("-"))
    message = _("This list cannot be sorted by “{value}”. Known: {known}.")
    known = ", ".join(column.key for column in columns)
    raise FilterError(message.format(value=text[:40], known=known))


@dataclass(frozen=True, slots=True, kw_only=True)
class ValueCursor:
    """A position in a sorted list: a row's sort value and primary key, as text."""

    now_ms: int
    """When the first page was read.

    Later pages use the same time, so that a sort value such as an age does not change between
    pages.
    """
    value: str | None
    pk: str

    def __str__(self) -> str:
        return json.dumps([self.now_ms, self.value, self.pk], ensure_ascii=False)

    @classmethod
    def parse(cls, text: str) -> Self | None:
        """Parse a cursor from a URL parameter. Return None if it is invalid."""
        try:
            match json.loads(text):
                case [int(now), str() | None as value, str(pk)] if 0 <= now < _LATEST_MS:
                    is_valid = b"\0" not in f"{value}{pk}".encode()
                    return cls(now_ms=now, value=value, pk=pk) if is_valid else None
        except ValueError, RecursionError:
            pass
        return None


def sorted_parts(
    queryset: QuerySet[Any],
    order: SortOrder,
    cursor: ValueCursor | None,
    *,
    backwards: bool,
    now_ms: int,
) -> Iterator[QuerySet[Any]]:
    """Yield the querysets that hold the rows after the cursor, or before it with `backwards`.

    The rows nearest to the cursor come first. Rows whose sort value is NULL get their own queryset,
    because `NULLS LAST` would keep PostgreSQL from using an index for a descending sort.
    """
    queryset = queryset.annotate(**{SORT_VALUE: order.column.expression(now_ms)})
    sign, beyond = ("-", "lt") if order.descending != backwards else ("", "gt")
    # Packed records skip the batches beyond the limit only if the order names their field.
    column = order.column.by if isinstance(order.column.by, str) else SORT_VALUE
    for is_null in (backwards, not backwards):
        part = queryset.filter(**{f"{SORT_VALUE}__isnull": is_null})
        if cursor is not None:
            if (cursor.value is None) != is_null:
                continue
            try:
                part = part.filter(_beyond(queryset, cursor, beyond))
            except ValidationError, ValueError, OverflowError:
                return  # the cursor belongs to another column, or was edited
            cursor = None
        yield part.order_by(f"{sign}{column}", f"{sign}pk")


def _beyond(queryset: QuerySet[Any], cursor: ValueCursor, lookup: str) -> Q:
    tie = Q(**{f"pk__{lookup}": cursor.pk})
    if cursor.value is None:
        return tie
    value = queryset.query.annotations[SORT_VALUE].output_field.to_python(cursor.value)
    return Q(**{f"{SORT_VALUE}__{lookup}e": value}) & (
        Q(**{f"{SORT_VALUE}__{lookup}": value}) | tie
    )
