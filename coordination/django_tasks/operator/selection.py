"""Fixes the tasks of an action when the operator is asked to confirm it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Any

from django.db.models import QuerySet

from coordination.base.admin.task_actions import TASKS_MAX, TaskSelection
from coordination.django_tasks.configured_backends import task_backends
from coordination.django_tasks.operator.states import EXPIRED_LABEL, STATE_LABELS, listed_tasks
from coordination.kernel.text_sanitizer import storable


def select_tasks(queries: Iterable[QuerySet[Any]], states: Sequence[str]) -> TaskSelection:
    """Return the oldest tasks in `states` from queries of `listed_tasks()`."""
    found: list[tuple[str, str, str, bool]] = []
    for tasks in queries:
        eligible = tasks.filter(state__in=states).order_by("enqueued_at")
        found += eligible.values_list("pk", "task", "state", "has_expired")[: TASKS_MAX + 1]
    rows = found[:TASKS_MAX]
    counts = Counter(row[1:] for row in rows).most_common()
    groups = [
        (task, EXPIRED_LABEL if has_expired else STATE_LABELS[state], count)
        for (task, state, has_expired), count in counts
    ]
    return TaskSelection(
        ids=[row[0] for row in rows],
        groups=groups,
        has_more=len(found) > TASKS_MAX,
    )


def tasks_with_ids(ids: Sequence[str]) -> list[QuerySet[Any]]:
    """Return a query for these tasks in each database of results."""
    keys = [storable(task_id) for task_id in ids]
    return [listed_tasks(using).filter(pk__in=keys) for using in task_backends().databases]
