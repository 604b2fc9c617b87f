"""Defines the row that represents one background task in the dashboard's task result pages."""

from __future__ import annotations

from dataclasses import asdict, dataclass, field
from datetime import timedelta
from typing import Any, Final

from django.utils.translation import gettext_lazy as _

from coordination.django_tasks.operator.states import (
    EXPIRED_LABEL,
    FAILED_STATES,
    READY_STATES,
    STATE_LABELS,
    STOPPING_LABEL,
)

from ..format.timestamps import now_ms
from ..package import reverse_page
from .progress import ProgressBar

_LOOKS: Final = {
    "scheduled": ("clock", "idle", False),
    "waiting": ("glass", "idle", False),
    "running": ("busy", "busy", False),
    "retrying": ("undo", "wait", False),
    "failed": ("bad", "bad", False),
    "cancelled": ("ended", "idle", True),
    "successful": ("ok", "ok", True),
}
"""The icon and colour of each state, and whether only the icon is coloured."""
EXPIRED_BADGE: Final = {"label": EXPIRED_LABEL, "icon": "clock", "hue": "idle", "muted": True}
SKIPPED_LABEL: Final = _("Skipped")
SKIPPED_BADGE: Final = {"label": SKIPPED_LABEL, "icon": "ended", "hue": "idle", "muted": True}
STOPPING_BADGE: Final = {"label": STOPPING_LABEL, "icon": "glass", "hue": "wait", "muted": False}


def badge(state: str) -> dict[str, Any]:
    """Return the template data of a state's badge."""
    icon, hue, muted = _LOOKS[state]
    return {"label": STATE_LABELS[state], "icon": icon, "hue": hue, "muted": muted}


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskResultRow:
    """One task, without its return value and tracebacks."""

    id: str
    state: str
    task: str
    queue: str
    attempts: int
    enqueued_us: int
    due_ms: int | None
    """When a scheduled or retrying task may start."""
    started_ms: int | None
    attempted_ms: int | None
    """When the last attempt started."""
    finished_ms: int | None
    duration_ms: int | None
    """The run time of the last attempt, once the task has finished."""
    was_skipped: bool = False
    """Whether the task succeeded without running, because `@locked` found its lock busy."""
    has_expired: bool = False
    """Whether the task is in the state `cancelled` because it did not start in time."""
    is_stopping: bool = False
    progress: ProgressBar | None = field(default=None, compare=False)
    """The last report of a running task."""
    arguments: str | None = field(default=None, compare=False)
    """The start of the masked arguments, unless they are encrypted or too long."""
    error: str = field(default="", compare=False)
    """The masked last error of a retrying or failed task."""

    @property
    def status(self) -> str:
        """The status of the task's `TaskResult`, in lower case."""
        if self.state in READY_STATES:
            return "ready"
        return "failed" if self.state in FAILED_STATES else self.state

    @property
    def was_lost(self) -> bool:
        """Whether `finished_ms` is only the time at which the worker's heartbeat expired."""
        return self.state == "failed" and bool(self.attempted_ms) and self.duration_ms is None

    @property
    def enqueued_ms(self) -> int:
        return self.enqueued_us // 1000

    @property
    def running_ms(self) -> int:
        """The age of a running task's attempt."""
        return max(0, now_ms() - (self.attempted_ms or self.enqueued_ms))

    @property
    def fingerprint(self) -> object:
        return self, self.error, self.progress

    @property
    def sort_key(self) -> tuple[int, str]:
        return -self.enqueued_us, self.id

    def to_json(self) -> dict[str, Any]:
        """Return the row for the live list. It has no version: each update replaces the last."""
        return asdict(self) | {"v": 0, "enqueued_ms": self.enqueued_ms}

    @property
    def url(self) -> str:
        """The URL of the task's page."""
        return reverse_page("task-result", self.id)

    @property
    def badge(self) -> dict[str, object]:
        """The template data of the status badge."""
        if self.is_stopping:
            return STOPPING_BADGE
        if self.has_expired:
            return EXPIRED_BADGE
        return SKIPPED_BADGE if self.was_skipped else badge(self.state)


def whole_ms(duration: timedelta | None) -> int | None:
    """Convert a duration to milliseconds."""
    return None if duration is None else max(0, duration // timedelta(milliseconds=1))
