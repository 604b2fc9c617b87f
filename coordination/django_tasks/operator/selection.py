"""Fixes the tasks of an action when the operator is asked to confirm it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Final

from django.db.models import QuerySet
from django.utils.translation import gettext

from coordination.django_tasks.configured_backends import task_backends
from coordination.django_tasks.operator.states import STATE_LABELS, listed_tasks
from coordination.kernel.text_sanitizer import storable
from coordination.translatable import Text

TASKS_MAX: Final = 10_000


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskSelection:
    """The tasks that a confirmation shows. Its form posts their ids, so no other task changes."""

    ids: Sequence[str]
    groups: Sequence[tuple[str, Text, int]]
    """The task's name, the state's label and the count of each group, largest first."""
    has_more: bool
    omissions: str = ""
    """The sentences that say what a search for text has not examined."""

    @property
    def notice(self) -> str:
        """The sentence that says which tasks are left out."""
        if self.has_more:
            message = gettext("These are the oldest {count}. Repeat the action for the others.")
            return message.format(count=f"{len(self.ids):,}")
        return gettext("Only the tasks counted here are changed.")


def select_tasks(queries: Iterable[QuerySet[Any]], states: Sequence[str]) -> TaskSelection:
    """Return the oldest tasks in `states` from queries of `listed_tasks()`."""
    found: list[tuple[str, str, str]] = []
    for tasks in queries:
        eligible = tasks.filter(state__in=states).order_by("enqueued_at")
        found += eligible.values_list("pk", "task", "state")[: TASKS_MAX + 1]
    rows = found[:TASKS_MAX]
    counts = Counter((task, state) for _id, task, state in rows).most_common()
    return TaskSelection(
        ids=[row[0] for row in rows],
        groups=[(task, STATE_LABELS[state], count) for (task, state), count in counts],
        has_more=len(found) > TASKS_MAX,
    )


def tasks_with_ids(ids: Sequence[str]) -> list[QuerySet[Any]]:
    """Return a query for these tasks in each database of results."""
    keys = [storable(task_id) for task_id in ids]
    return [listed_tasks(using).filter(pk__in=keys) for using in task_backends().databases]
