"""Translates the filter of the list of Celery tasks."""

from __future__ import annotations

from typing import Final

from django.db.models import Q

from coordination.celery_outbox.core.states import CeleryState
from coordination.celery_outbox.operator.listing import in_states

from ..lists.conditions import name_matches
from ..lists.filters import FilterGrammar, FilterTerm, RowFilter, TimeSource

STATES: Final = tuple(map(str, CeleryState))
NAME_COLUMNS: Final = {"task": "task", "queue_name": "queue", "error": "error"}
"""The column of each filter key that takes patterns."""
GRAMMAR: Final = FilterGrammar(
    keys=("state", "task", "queue_name", "error", "is", "window"),
    choices={"state": STATES, "is": ("resent",)},
    time=TimeSource(column="created_us"),
)


def to_condition(row_filter: RowFilter, *, only_time: bool = False) -> Q:
    """Return the condition for the rows that match, or for those in the filter's time range."""
    query = Q()
    for term in row_filter.conditions:
        if term.time or not only_time:
            query &= ~_matches(term) if term.negated else _matches(term)
    return query


def named_states(row_filter: RowFilter) -> list[str]:
    """Return the states that the filter leaves, or none if it has no such term."""
    terms = [term for term in row_filter.conditions if term.key == "state"]
    left = [state for state in STATES if all((state in t.values) != t.negated for t in terms)]
    return left if terms else []


def _matches(term: FilterTerm) -> Q:
    if term.time and term.above:
        return Q(created_us__gte=term.bound_ms() * 1000)
    if term.time:
        return Q(created_us__lt=(term.bound_ms() + 1) * 1000)
    if term.key == "state":
        return in_states(term.values)
    if term.key == "is":
        return (Q(losses__gt=0) | Q(crashes__gt=0)) & ~Q(state=CeleryState.LOST)
    if term.key == "text":
        text = term.values[0]
        return Q(task_id__contains=text) | Q(task__icontains=text) | Q(error__icontains=text)
    return name_matches(term, NAME_COLUMNS[term.key])
