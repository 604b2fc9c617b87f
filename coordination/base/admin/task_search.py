"""Finds tasks by text in their id, name or arguments, be those Django's or Celery's.

Arguments are masked first and compared afterwards. If the database preselected rows by the stored
arguments, a viewer could guess a secret letter by letter from the time that each search takes.
That makes a search cost time for every task, so it covers only the newest ones and says so.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import KW_ONLY, dataclass, field
from datetime import datetime
from typing import Final

from django.utils.text import smart_split
from django.utils.translation import gettext, ngettext

from coordination.base.admin.windows import Coverage
from coordination.kernel.text_sanitizer import storable

ARGUMENTS_MAX: Final = 100_000
"""The number of tasks that one search examines, however wide its window is."""
TOTAL_CHARS_MAX: Final = 40_000_000
BATCH: Final = 900
ARGUMENTS_KEY: Final = "args"
"""The filter key that searches only the arguments."""
_ID_PART_CHARS_MIN: Final = 8


@dataclass(frozen=True, slots=True)
class TextCondition:
    """A text that a task's id, name, error or masked arguments must contain, or must not."""

    text: str
    _: KW_ONLY
    negated: bool = False
    in_arguments: bool = False
    """Whether only the arguments are searched."""

    @property
    def may_be_part_of_id(self) -> bool:
        """Whether the text is long enough to match a part of an id, and not only a whole one.

        `4711` is in many a random id, and `4` is the start of every sixteenth.
        """
        return len(self.text) >= _ID_PART_CHARS_MIN


def wanted_ids(conditions: Sequence[TextCondition]) -> list[str]:
    """Return the texts that may be the whole id of a wanted task."""
    return [each.text for each in conditions if not (each.negated or each.in_arguments)]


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
    """Collects the tasks that meet every condition."""

    def __init__(self, conditions: Sequence[TextCondition]) -> None:
        self._texts = [_SearchText(each) for each in conditions]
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
        folded_name = name.casefold()
        arguments = (line or "").casefold()
        if all(text.accepts(task_id, folded_name, arguments) for text in self._texts):
            self.result.ids.append(key)


def admin_search_conditions(query: str) -> list[TextCondition]:
    """Split the content of the admin's search box."""
    conditions = []
    for word in smart_split(storable(query)):
        text = word.removeprefix(f"{ARGUMENTS_KEY}:").strip('"')
        if text and word.startswith(f"{ARGUMENTS_KEY}:"):
            conditions.append(TextCondition(text, in_arguments=True))
        else:
            conditions.append(TextCondition(word.strip('"')))
    return conditions


class _SearchText:
    def __init__(self, condition: TextCondition) -> None:
        self._condition = condition
        self._folded = condition.text.casefold()
        self._escaped = json.dumps(self._folded, ensure_ascii=False)[1:-1]

    def accepts(self, task_id: str, name: str, arguments: str) -> bool:
        is_found = self._is_in(arguments)
        if not (is_found or self._condition.in_arguments):
            is_found = self._is_in(name) or self._matches_id(task_id)
        return is_found != self._condition.negated

    def _is_in(self, content: str) -> bool:
        return self._folded in content or self._escaped in content

    def _matches_id(self, task_id: str) -> bool:
        typed = self._condition.text
        return typed in task_id if self._condition.may_be_part_of_id else typed == task_id
