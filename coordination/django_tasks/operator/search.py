"""Searches the newest of Django's tasks for text in their id, name or masked arguments."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from django.db.models import QuerySet

from coordination.base.admin.task_search import (
    ARGUMENTS_MAX,
    BATCH,
    TaskSearch,
    TaskSearchResult,
    TextCondition,
)
from coordination.django_tasks.operator.arguments import CHARS_MAX, read_arguments


def search_tasks(tasks: QuerySet[Any], conditions: Sequence[TextCondition]) -> TaskSearchResult:
    """Search a query of `listed_tasks()` for the tasks that meet every condition."""
    newest = tasks.order_by("-enqueued_at").values_list("pk", "task", "enqueued_at", named=True)
    rows = list(newest[: ARGUMENTS_MAX + 1])
    total = min(len(rows), ARGUMENTS_MAX)
    search = TaskSearch(conditions)
    searched = 0
    while searched < total and not search.is_spent:
        names = {row.pk: row.task for row in rows[searched : min(searched + BATCH, total)]}
        searched += len(names)
        for task_id, line in read_arguments(list(names), using=tasks.db).items():
            chars = CHARS_MAX if line is None else len(line)
            search.examine(task_id, task_id=task_id, name=names[task_id], line=line, chars=chars)
    if searched < len(rows):
        search.result.cutoff = rows[searched].enqueued_at
    return search.result
