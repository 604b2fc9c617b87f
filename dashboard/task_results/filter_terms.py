"""Divides the terms of the task list's filter into those that an index serves, and the others."""

from __future__ import annotations

from django.db.models import Q

from coordination.django_tasks.operator.scopes import ALL_STATES, TaskScope
from coordination.django_tasks.operator.states import READY_STATES
from coordination.django_tasks.operator.task_filter import TaskFilter

from ..lists.conditions import name_matches, time_at
from ..lists.filters import FilterTerm, RowFilter
from ..lists.globs import is_literal


def to_task_filter(row_filter: RowFilter, database: str) -> TaskFilter:
    """Translate a filter, without any I/O."""
    scope = TaskScope(using=database)
    unindexed = Q()
    unwanted = []
    for term in row_filter.conditions:
        if term.time:
            scope = _within_time(scope, term)
        elif term.key == "status":
            scope = scope.within(_states(term))
        elif term.key == "task" and not term.negated and all(map(is_literal, term.values)):
            scope = scope.named(term.values)
        elif term.key != "text":
            matches = name_matches(term, term.key)
            unindexed &= ~matches if term.negated else matches
        elif term.negated:
            unwanted.append(term.values[0])
    return TaskFilter(
        scope=scope,
        window=row_filter.window,
        unindexed=unindexed,
        wanted=row_filter.texts,
        unwanted=unwanted,
    )


def _states(term: FilterTerm) -> frozenset[str]:
    states = frozenset(term.values).union(READY_STATES if "ready" in term.values else ())
    return ALL_STATES - states if term.negated else states


def _within_time(scope: TaskScope, term: FilterTerm) -> TaskScope:
    # `until:` includes the whole of its millisecond.
    boundary_ms = term.bound_ms() if term.above else term.bound_ms() + 1
    if term.above != term.negated:
        return scope.not_before(time_at(ms=boundary_ms))
    return scope.not_after(time_at(ms=boundary_ms, us=-1))
