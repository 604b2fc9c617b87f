"""Translates the filter of the list of Celery tasks."""

from __future__ import annotations

from typing import Final

from django.db.models import Q

from coordination.celery_outbox.operator.labels import FILTER_LABELS
from coordination.celery_outbox.operator.listing import is_repeated
from coordination.celery_outbox.operator.message_filter import CeleryFilter
from coordination.celery_outbox.operator.shown_states import in_states
from coordination.celery_outbox.row_changes import messages

from ..lists.conditions import name_matches
from ..lists.filters import FilterGrammar, FilterTerm, RowFilter, TimeSource

STATES: Final = tuple(map(str, FILTER_LABELS))
"""The states that the list shows, and those that are stored."""
NAME_COLUMNS: Final = {"task": "task", "queue_name": "queue", "error": "error"}
"""The column of each filter key that takes patterns and suggests values."""
GRAMMAR: Final = FilterGrammar(
    keys=("state", "task", "id", "args", "queue_name", "error", "is", "sent_since", "window"),
    choices={"state": STATES, "is": ("resent",)},
    labels={"state": FILTER_LABELS},
    aliases={"status": "state", "queue": "queue_name"},
    starts=("sent_since",),
    time=TimeSource(column="created_us"),
)


def to_message_filter(row_filter: RowFilter, using: str) -> CeleryFilter:
    """Translate a filter for one database, without any I/O."""
    terms = row_filter.conditions
    ids = [term.values for term in terms if term.key == "id" and not term.negated]
    return CeleryFilter(
        rows=messages(using).filter(*(_condition(term) for term in terms if not term.is_search)),
        window=row_filter.window,
        period=Q(*(_condition(term) for term in terms if term.time)),
        states=_named_states(row_filter),
        task_ids=[task_id for values in ids for task_id in values],
        only_repeated=any(term.key == "is" and not term.negated for term in terms),
        texts=row_filter.searches,
    )


def _named_states(row_filter: RowFilter) -> list[str]:
    """Return states that include every matching row, or none if the filter names no state."""
    terms = [term for term in row_filter.conditions if term.key == "state"]
    wanted = [term.values for term in terms if not term.negated]
    unwanted = {state for term in terms if term.negated for state in term.values}
    candidates = min(wanted, key=len, default=STATES)
    return [state for state in candidates if state not in unwanted] if terms else []


def _condition(term: FilterTerm) -> Q:
    return ~_matches(term) if term.negated else _matches(term)


def _matches(term: FilterTerm) -> Q:
    if term.time and term.above:
        return Q(created_us__gte=term.bound_ms() * 1000)
    if term.time:
        return Q(created_us__lt=(term.bound_ms() + 1) * 1000)
    if term.key == "sent_since":
        return Q(sent_us__gte=term.bound_ms() * 1000)
    if term.key == "state":
        return in_states(term.values)
    if term.key == "is":
        return is_repeated()
    if term.key == "id":
        return name_matches(term, "task_id")
    return name_matches(term, NAME_COLUMNS[term.key])
