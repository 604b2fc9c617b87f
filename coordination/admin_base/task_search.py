"""Finds tasks by text in their id, name or arguments, be those Django's or Celery's.

Arguments are masked first and compared afterwards. If the database preselected rows by the stored
arguments, a viewer could guess a secret letter by letter from the time that each search takes.
That makes a search cost time for every task, so it covers only the newest ones and says so.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Final

from django.utils.text import smart_split
from django.utils.translation import gettext, ngettext

from coordination.admin_base.windows import Coverage
from coordination.kernel.text_sanitizer import storable

ARGUMENTS_MAX: Final = 100_000
"""The number of tasks that one search examines, however wide its window is."""
TOTAL_CHARS_MAX: Final = 40_000_000
BATCH: Final = 900
_ID_PART_CHARS_MIN: Final = 8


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

    def omissions(self, coverage: Coverage) -> list[str]:
        """Return the notices for an action's dialog, which does not state the list's window."""
        notices = self.notices()
        if coverage.is_partial:
            notices.append(
                gettext(
                    "Older tasks were not searched. To include them, let the list cover more rows."
                )
            )
        return notices


class TaskSearch:
    """Collects the tasks that have every wanted text and no unwanted one."""

    def __init__(self, wanted: Sequence[str], unwanted: Sequence[str] = ()) -> None:
        self._required = [_SearchText(text) for text in wanted]
        self._forbidden = [_SearchText(text) for text in unwanted]
        self._chars = 0
        self.result = TaskSearchResult()

    @property
    def is_spent(self) -> bool:
        """Whether the search has read as much as it may."""
        return self._chars >= TOTAL_CHARS_MAX

    def examine(self, key: str, *, task_id: str, name: str, line: str | None, chars: int) -> None:
        """Test one task.

        Args:
            key: What the result lists if the task matches.
            name: Its name, and any other text that is searched.
            line: Its masked arguments, or None if they are unreadable.
            chars: How much was read for it.
        """
        self.result.unreadable += line is None
        self._chars += chars
        content = f"{name}\n{line or ''}".casefold()
        has_all = all(text.is_in(task_id, content) for text in self._required)
        if has_all and not any(text.is_in(task_id, content) for text in self._forbidden):
            self.result.ids.append(key)


def may_be_inside_id(text: str) -> bool:
    """Return whether a text may match beyond an id's start. `4711` is in many a random id."""
    return len(text) >= _ID_PART_CHARS_MIN


def admin_search_texts(query: str) -> list[str]:
    """Split the content of the admin's search box."""
    return [word.strip('"') for word in smart_split(storable(query))]


class _SearchText:
    def __init__(self, text: str) -> None:
        self._typed = text
        self._folded = text.casefold()
        self._escaped = json.dumps(self._folded, ensure_ascii=False)[1:-1]
        self._may_be_inside_id = may_be_inside_id(text)

    def is_in(self, task_id: str, content: str) -> bool:
        if self._may_be_inside_id and self._typed in task_id:
            return True
        return (
            task_id.startswith(self._typed) or self._folded in content or self._escaped in content
        )
