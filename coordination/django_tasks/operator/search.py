"""Finds tasks by text in their id, name or arguments.

Arguments are masked first and compared afterwards. If the database preselected rows by the stored
arguments, a viewer could guess a secret letter by letter from the time that each search takes.
That makes a search cost time for every task, so it covers only the newest ones and says so.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Final

from django.db.models import QuerySet
from django.utils.translation import gettext, ngettext

from coordination.django_tasks.operator.arguments import CHARS_MAX, read_arguments

ARGUMENTS_MAX: Final = 100_000
"""The number of tasks that one search examines, however wide its window is."""
_TOTAL_CHARS_MAX: Final = 40_000_000
_BATCH: Final = 900


@dataclass(slots=True)
class TaskSearchResult:
    """The tasks that a search has found, and those that it could not examine."""

    ids: list[str] = field(default_factory=list)
    unreadable: int = 0
    cutoff: datetime | None = None
    """If there were too many tasks, when the newest unsearched one was enqueued."""

    def notices(self) -> list[str]:
        """Return the sentences that tell the operator what was not searched."""
        notices = [gettext("Masked values are not searched.")]
        if self.unreadable:
            message = ngettext(
                "The arguments of {count} task were not searched, because they are encrypted or "
                "too long.",
                "The arguments of {count} tasks were not searched, because they are encrypted or "
                "too long.",
                self.unreadable,
            )
            notices.append(message.format(count=f"{self.unreadable:,}"))
        if self.cutoff:
            notices.append(
                gettext("Only the newest tasks were searched. Narrow the filter to reach others.")
            )
        return notices


def search_tasks(
    tasks: QuerySet[Any], wanted: Sequence[str], unwanted: Sequence[str] = ()
) -> TaskSearchResult:
    """Search a query of `listed_tasks()` for tasks with every wanted text and no unwanted one."""
    newest = tasks.order_by("-enqueued_at").values_list("pk", "task", "enqueued_at", named=True)
    rows = list(newest[: ARGUMENTS_MAX + 1])
    total = min(len(rows), ARGUMENTS_MAX)
    required = [_SearchText(text) for text in wanted]
    forbidden = [_SearchText(text) for text in unwanted]
    result = TaskSearchResult()
    searched = 0
    chars = 0
    while searched < total and chars < _TOTAL_CHARS_MAX:
        names = {row.pk: row.task for row in rows[searched : min(searched + _BATCH, total)]}
        searched += len(names)
        for task_id, line in read_arguments(list(names), using=tasks.db).items():
            result.unreadable += line is None
            chars += CHARS_MAX if line is None else len(line)
            content = f"{names[task_id]}\n{line or ''}".casefold()
            has_all = all(text.is_in(task_id, content) for text in required)
            if has_all and not any(text.is_in(task_id, content) for text in forbidden):
                result.ids.append(task_id)
    if searched < len(rows):
        result.cutoff = rows[searched].enqueued_at
    return result


class _SearchText:
    def __init__(self, text: str) -> None:
        self._typed = text
        self._folded = text.casefold()
        self._escaped = json.dumps(self._folded, ensure_ascii=False)[1:-1]

    def is_in(self, task_id: str, content: str) -> bool:
        return (
            task_id.startswith(self._typed) or self._folded in content or self._escaped in content
        )
