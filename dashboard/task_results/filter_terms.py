"""Divides the terms of the task list's filter into those that an index serves, and the others."""

from __future__ import annotations

from typing import Final, NamedTuple

from django.db.models import Q

from coordination.django_tasks.operator.scopes import ALL_STATES, TaskScope
from coordination.django_tasks.operator.states import EXPIRED_LABEL, READY_STATES, STOPPING_LABEL
from coordination.django_tasks.operator.task_filter import TaskFilter
from coordination.django_tasks.tables import SKIPPED
from coordination.translatable import Text

from ..lists.conditions import any_of, name_matches, time_at
from ..lists.filters import FilterTerm, RowFilter
from ..lists.globs import is_literal
from .rows import SKIPPED_LABEL


class SpecialBadge(NamedTuple):
    """A word that the status column shows for some tasks of a state. No index serves it."""

    label: Text
    state: str
    condition: Q


SPECIAL_BADGES: Final = {
    "stopping": SpecialBadge(STOPPING_LABEL, "running", Q(stop_request__isnull=False)),
    "expired": SpecialBadge(EXPIRED_LABEL, "cancelled", Q(has_expired=True)),
    "skipped": SpecialBadge(SKIPPED_LABEL, "successful", Q(call__has_key=SKIPPED)),
}


def to_task_filter(row_filter: RowFilter, database: str) -> TaskFilter:
    """Translate a filter, without any I/O."""
    scope = TaskScope(using=database)
    unindexed = Q()
    for term in row_filter.conditions:
        if term.time:
            scope = _within_time(scope, term)
        elif term.key == "status":
            scope = scope.within(_states(term))
            unindexed &= _badge_condition(term)
        elif term.key == "task" and not term.negated and all(map(is_literal, term.values)):
            scope = scope.named(term.values)
        elif not term.is_search:
            matches = name_matches(term, term.key)
            unindexed &= ~matches if term.negated else matches
    return TaskFilter(
        scope=scope,
        window=row_filter.window,
        unindexed=unindexed,
        texts=row_filter.searches,
    )


def _whole_states(term: FilterTerm) -> frozenset[str]:
    return ALL_STATES & {*term.values, *(READY_STATES if "ready" in term.values else ())}


def _badges(term: FilterTerm) -> list[SpecialBadge]:
    return [SPECIAL_BADGES[value] for value in term.values if value in SPECIAL_BADGES]


def _states(term: FilterTerm) -> frozenset[str]:
    if term.negated:
        return ALL_STATES - _whole_states(term)
    return _whole_states(term) | {badge.state for badge in _badges(term)}


def _badge_condition(term: FilterTerm) -> Q:
    shown = any_of(Q(state=badge.state) & badge.condition for badge in _badges(term))
    if not shown:
        return Q()
    return ~shown if term.negated else shown | Q(state__in=_whole_states(term))


def _within_time(scope: TaskScope, term: FilterTerm) -> TaskScope:
    # `until:` includes the whole of its millisecond.
    boundary_ms = term.bound_ms() if term.above else term.bound_ms() + 1
    if term.above != term.negated:
        return scope.not_before(time_at(ms=boundary_ms))
    return scope.not_after(time_at(ms=boundary_ms, us=-1))
