"""Building blocks for translating filter terms into `Q` objects."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from datetime import datetime

from django.db.models import BooleanField, F, Func, Q, Value

from coordination.kernel.timestamps import from_us

from .filters import FilterTerm, RowFilter
from .globs import glob_pattern, is_literal


def time_at(*, ms: int = 0, us: int = 0) -> datetime:
    """Return the datetime that is `ms` milliseconds plus `us` microseconds after the Unix epoch."""
    return from_us(ms * 1000 + us)


def filter_to_q(row_filter: RowFilter, condition: Callable[[FilterTerm], Q | None]) -> Q:
    """Translate a filter into a query that preselects rows. `RowFilter.matches()` makes the final
    decision.

    Args:
        condition: Translates one term, ignoring its negation. It returns None if the term can only
            be tested in memory. It is not called for `since:` and `until:`.
    """
    query = Q()
    for term in row_filter.conditions:
        term_query = _within_time(term.time.column, term) if term.time else condition(term)
        if term_query is not None:
            query &= ~term_query if term.negated else term_query
    return query


def _within_time(column: str, term: FilterTerm) -> Q:
    if term.above:
        return Q(**{f"{column}__gte": time_at(ms=term.bound_ms())})
    return Q(**{f"{column}__lt": time_at(ms=term.bound_ms() + 1)})


def any_of(conditions: Iterable[Q]) -> Q:
    """Combine the conditions with OR."""
    query = Q()
    for condition in conditions:
        query |= condition
    return query


def name_matches(term: FilterTerm, column: str = "name") -> Q:
    """Return a `Q` that matches rows whose `column` fits any glob pattern of the filter term."""
    return any_of(
        Q((column, value)) if is_literal(value) else Q((f"{column}__regex", glob_pattern(value)))
        for value in term.values
    )


def any_member_matches(column: str, member: str, term: FilterTerm) -> Q:
    """Return a `Q` that tests whether any object in the JSON array `column` has a `member` value
    that matches one of the term's globs.
    """
    return any_of(
        Q(_AnyMember(F(column), Value(glob_pattern(value)), member=member)) for value in term.values
    )


class _AnyMember(Func):
    """SQL that tests whether any object in a JSON array has a value under the key `member` that
    matches a regular expression.
    """

    template = "EXISTS (SELECT 1 FROM jsonb_array_elements(%(expressions)s))"
    output_field = BooleanField()

    def __init__(self, items: F, pattern: Value, *, member: str) -> None:
        super().__init__(items, pattern, arg_joiner=f") AS e(item) WHERE e.item->>'{member}' ~ (")
