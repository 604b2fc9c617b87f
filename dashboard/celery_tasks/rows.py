"""Defines the row that represents one message of a Celery task."""

from __future__ import annotations

from dataclasses import asdict, dataclass
from typing import Any, Final, Self
from urllib.parse import quote

from coordination.celery_outbox.core.states import ENDED, CeleryState, LossReason
from coordination.celery_outbox.operator.explanations import explain
from coordination.celery_outbox.operator.labels import FILTER_LABELS
from coordination.celery_outbox.operator.shown_states import (
    RETRYING,
    SCHEDULED,
    UNSTARTED,
    WAITING,
    shown_state,
)
from coordination.celery_outbox.tables import CeleryMessage
from coordination.translatable import Text

from ..package import reverse_page

_LOOKS: Final[dict[str, tuple[str, str, bool]]] = {
    WAITING: ("glass", "idle", False),
    SCHEDULED: ("clock", "idle", False),
    RETRYING: ("undo", "wait", False),
    CeleryState.SAVED: ("db", "idle", False),
    CeleryState.SENT: ("send", "idle", False),
    CeleryState.RUNNING: ("busy", "busy", False),
    CeleryState.LOST: ("warning", "bad", False),
    CeleryState.HELD: ("pause", "wait", False),
    CeleryState.RETRIED: ("undo", "wait", True),
    CeleryState.POSTPONED: ("clock", "idle", True),
    CeleryState.FAILED: ("bad", "bad", False),
    CeleryState.SUCCEEDED: ("ok", "ok", True),
}
"""The icon and colour of a state, and whether only the icon is coloured."""
_OTHER_ENDING: Final = ("ended", "idle", True)
_WITHOUT_RUN: Final = (CeleryState.EXPIRED, CeleryState.HANDED_OVER)


def badge(state: str) -> dict[str, Any]:
    """Return the template data of a state's badge."""
    icon, hue, muted = _LOOKS.get(state, _OTHER_ENDING)
    return {"label": FILTER_LABELS.get(state, state), "icon": icon, "hue": hue, "muted": muted}


def task_path(task_id: str) -> str:
    """Return the URL of a task's page, relative to the list."""
    return f"{quote(task_id, safe='')}/"


@dataclass(frozen=True, slots=True, kw_only=True)
class CeleryMessageRow:
    """One message, without its payload. A retry is another one with the same `task_id`."""

    id: str
    database: str
    task_id: str
    task: str
    queue: str
    state: str
    shown_state: str
    """The state, except that a saved or sent message is waiting, scheduled or retrying."""
    error: str
    reason: str
    worker: str
    retries: int
    sends: int
    starts: int
    losses: int
    crashes: int
    created_us: int
    eta_ms: int | None
    sent_ms: int | None
    started_ms: int | None
    ended_ms: int | None
    has_payload: bool = False
    arguments: str | None = None
    """The start of the masked arguments, if they are readable. Only the list reads them."""
    error_line: str = ""
    """The error's class and masked message. Only the list reads it."""

    @classmethod
    def of(cls, stored: CeleryMessage, database: str) -> Self:
        """Build the row of a stored message."""
        return cls(
            id=stored.pk,
            database=database,
            task_id=stored.task_id,
            task=stored.task,
            queue=stored.queue,
            state=stored.state,
            shown_state=shown_state(stored.state, retries=stored.retries, eta_us=stored.eta_us),
            error=stored.error,
            reason=stored.reason,
            worker=stored.worker,
            retries=stored.retries,
            sends=stored.sends,
            starts=stored.starts,
            losses=stored.losses,
            crashes=stored.crashes,
            created_us=stored.created_us,
            eta_ms=stored.eta_us // 1000 or None,
            sent_ms=stored.sent_us // 1000 or None,
            started_ms=stored.started_us // 1000 or None,
            ended_ms=stored.ended_us // 1000 if stored.state in ENDED else None,
        )

    @property
    def created_ms(self) -> int:
        return self.created_us // 1000

    @property
    def duration_ms(self) -> int | None:
        """The time of the last run, unless the row has ended later than that run."""
        has_failed = self.error and self.error not in LossReason
        was_given_up = self.state in _WITHOUT_RUN or (
            self.state == CeleryState.DISCARDED and not has_failed
        )
        if was_given_up or not (self.started_ms and self.ended_ms):
            return None
        return max(0, self.ended_ms - self.started_ms)

    @property
    def explanation(self) -> Text | None:
        """Why it was sent again, held, or ended without a run."""
        return explain(self)

    @property
    def fingerprint(self) -> object:
        return self

    @property
    def sort_key(self) -> tuple[int, str]:
        return -self.created_us, self.id

    def to_json(self) -> dict[str, Any]:
        """Return the row for the live list. It has no version: each update replaces the last."""
        return asdict(self) | {
            "v": 0,
            "created_ms": self.created_ms,
            "duration_ms": self.duration_ms,
            "due_ms": self.eta_ms if self.state in UNSTARTED else None,
        }

    @property
    def url(self) -> str:
        """The URL of the task's page."""
        return reverse_page("celery-tasks") + task_path(self.task_id)

    @property
    def badge(self) -> dict[str, object]:
        """The template data of the state's badge."""
        return badge(self.shown_state)
