"""Applies an operator's filter to the tasks, for a list or for an action on all that match."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Any

from django.db.models import Count, Q, QuerySet

from coordination.base.admin.task_actions import TASKS_MAX, TaskSelection
from coordination.base.admin.task_search import TaskSearchResult, TextCondition, wanted_ids
from coordination.base.admin.windows import COUNT_MAX, Coverage, RowWindow, up_to_cap
from coordination.django_tasks.operator import selection
from coordination.django_tasks.operator.scopes import TaskScope
from coordination.django_tasks.operator.search import search_tasks
from coordination.django_tasks.operator.states import listed_tasks


@dataclass(frozen=True, kw_only=True)
class TaskFilter:
    """The filter of one request. It finds its window and runs its search only once."""

    scope: TaskScope
    window: RowWindow
    unindexed: Q = field(default_factory=Q)
    texts: Sequence[TextCondition] = ()

    @property
    def is_indexed(self) -> bool:
        """Whether the scope is the whole filter."""
        return not (self.unindexed or self.texts)

    @cached_property
    def coverage(self) -> Coverage:
        """The tasks that are searched or sorted. A whole id finds its task at any age."""
        with_id = self._tasks.filter(pk__in=wanted_ids(self.texts))
        if named := list(with_id.values_list("pk", flat=True)):
            return Coverage(condition=Q(pk__in=named) & self.scope.everything())
        return self.scope.cover(self.window)

    @cached_property
    def search(self) -> TaskSearchResult | None:
        """The result of the search for text, if the filter has any."""
        if not self.texts:
            return None
        return search_tasks(self._tasks.filter(self.coverage.condition), self.texts)

    def in_window(self) -> Q:
        """Return the condition for the matching tasks within the window."""
        if self.search is None:
            return self.unindexed & self.coverage.condition
        return Q(pk__in=self.search.ids)

    def count_by_state(self) -> dict[str, int]:
        """Count the matching tasks in each state: within the window, or to above `COUNT_MAX`."""
        if self.is_indexed:
            return {state: self._count_in(state) for state in self.scope.states}
        matching = listed_tasks(self.scope.using).filter(self.in_window())
        counts = matching.order_by().values_list("state").annotate(Count("pk"))
        return dict.fromkeys(self.scope.states, 0) | dict(counts)

    def select(self, states: Sequence[str]) -> TaskSelection:
        """Return the matching tasks in `states`. Only a search for text keeps to the window."""
        eligible = replace(self, scope=self.scope.within(states))
        if eligible.search is not None:
            matches = eligible.in_window()
        elif self.unindexed:
            matches = eligible.scope.everything()
        else:
            matches = eligible.scope.first(TASKS_MAX + 1, oldest=True)
        selected = selection.select_tasks([self._tasks.filter(matches)], states)
        return replace(selected, omissions=eligible._omissions())

    @property
    def _tasks(self) -> QuerySet[Any]:
        return listed_tasks(self.scope.using).filter(self.unindexed)

    def _count_in(self, state: str) -> int:
        newest = self.scope.within([state]).first(COUNT_MAX + 1)
        return up_to_cap(self._tasks.filter(newest)).count()

    def _omissions(self) -> str:
        if self.search is None:
            return ""
        return " ".join(self.search.omissions(self.coverage))
