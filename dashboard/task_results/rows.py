"""Defines the row that represents one background task in the dashboard's task result pages."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import timedelta
from typing import Final

from django.utils.translation import pgettext_lazy

from coordination.translatable import Text

from ..package import reverse_page

STATUSES: Final[dict[str, tuple[Text, str, str, bool]]] = {
    "ready": (pgettext_lazy("task status", "Ready"), "clock", "idle", False),
    "running": (pgettext_lazy("task status", "Running"), "busy", "busy", False),
    "successful": (pgettext_lazy("task status", "Successful"), "ok", "ok", True),
    "failed": (pgettext_lazy("task status", "Failed"), "bad", "bad", False),
}
"""The label, icon and colour of each status, and whether only the icon is coloured."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskResultRow:
    """One task, without its arguments, return value and errors."""

    id: str
    status: str
    task: str
    queue: str
    attempts: int
    enqueued_ms: int
    started_ms: int | None
    finished_ms: int | None
    duration_ms: int | None
    """The run time of the last attempt, once the task has finished."""

    @property
    def url(self) -> str:
        """The URL of the task's page."""
        return reverse_page("task-result", self.id)

    @property
    def badge(self) -> dict[str, object]:
        """The template data of the status badge."""
        return dict(zip(("label", "icon", "hue", "muted"), STATUSES[self.status], strict=True))


def whole_ms(duration: timedelta | None) -> int | None:
    """Convert a duration to milliseconds."""
    return None if duration is None else max(0, duration // timedelta(milliseconds=1))
