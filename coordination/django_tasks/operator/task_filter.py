"""Applies an operator's filter to the tasks, for a list or for an action on all that match."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Any

from django.db.models import Q, QuerySet

from coordination.admin_base.task_actions import TASKS_MAX, TaskSelection
from coordination.admin_base.task_search import TaskSearchResult
from coordination.admin_base.windows import Coverage, RowWindow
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
    wanted: Sequence[str] = ()
    unwanted: Sequence[str] = ()
    """The texts that a task's id, name or arguments must contain, and must not."""

    @cached_property
    def coverage(self) -> Coverage:
        """The tasks that are searched or sorted. A whole id finds its task at any age."""
        if named := list(self._tasks.filter(pk__in=self.wanted).values_list("pk", flat=True)):
            return Coverage(condition=Q(pk__in=named) & self.scope.everything())
        return self.scope.cover(self.window)

    @cached_property
    def search(self) -> TaskSearchResult | None:
        """The result of the search for text, if the filter has any."""
        if not (self.wanted or self.unwanted):
            return None
        return search_tasks(self._tasks.filter(self.coverage.condition), self.wanted, self.unwanted)

    def in_window(self) -> Q:
        """Return the condition for the matching tasks within the window."""
        if self.search is None:
            return self.unindexed & self.coverage.condition
        return Q(pk__in=self.search.ids)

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

    def _omissions(self) -> str:
        if self.search is None:
            return ""
        return " ".join(self.search.omissions(self.coverage))
