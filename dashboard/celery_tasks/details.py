"""Reads the messages of one Celery task."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

from coordination.base.admin.history_pages import HistoryCursor, HistoryPage, cut_page
from coordination.celery_outbox.core.states import DISCARDABLE, REPAIRABLE, WITH_ERROR, CeleryState
from coordination.celery_outbox.operator.arguments import (
    CallArguments,
    read_arguments,
    remaining_arguments,
)
from coordination.celery_outbox.operator.failures import error_line_of, shown_traceback
from coordination.celery_outbox.row_changes import messages
from coordination.celery_outbox.tables import CeleryMessage
from coordination.kernel.text_sanitizer import unstorable_reason
from coordination.security.tracebacks import ERROR_CHARS_MAX, redact_traceback

from ..event_log.failures import FailureRow
from ..task_results.live import TaskSections
from .rows import CeleryMessageRow
from .table import read_each

MESSAGE_ROWS: Final = 100
"""The newest messages, from which a task's state and buttons are derived."""
LISTED_ROWS: Final = 20
"""The messages on one page, each of which can have a traceback."""


@dataclass(frozen=True, slots=True)
class CeleryTaskDetail:
    """The latest messages of a task, newest first, and the databases that did not answer."""

    rows: list[CeleryMessageRow]
    listed: HistoryPage[CeleryMessageRow]
    unreadable: list[str]

    @property
    def open_rows(self) -> list[CeleryMessageRow]:
        """The messages that an operator can still discard."""
        return [row for row in self.rows if row.state in (*DISCARDABLE, CeleryState.FAILED)]

    @property
    def can_resend(self) -> bool:
        """Whether a message has failed, or is lost or held."""
        return any(row.state in REPAIRABLE for row in self.rows)

    def to_detail_json(self) -> dict[str, Any]:
        """Return the facts after whose change the page must be rendered again."""
        return {"messages": [f"{row.id} {row.state} {row.sends} {row.starts}" for row in self.rows]}

    def failed_runs(self) -> list[CeleryMessage]:
        """Return the listed rows whose run has raised an error, newest first."""
        ids = [row.id for row in self.listed.rows if row.state in WITH_ERROR]
        if not ids:
            return []
        results = read_each(lambda using: list(messages(using).filter(pk__in=ids).defer("payload")))
        found = (stored for rows in results.found.values() for stored in rows)
        return sorted(found, key=lambda stored: -stored.created_us)

    def failures(self) -> list[FailureRow]:
        """Return the errors of `failed_runs`, with their secrets masked."""
        return [
            FailureRow(
                error=error_line_of(stored, chars_max=ERROR_CHARS_MAX),
                traceback=redact_traceback(shown_traceback(stored)),
                attempt=stored.retries + 1,
                worker=stored.worker,
                at_ms=stored.ended_us // 1000,
            )
            for stored in self.failed_runs()
            if stored.error
        ]

    def with_payload(self) -> CeleryMessage | None:
        """Return the newest stored row that still has its arguments."""
        ids = [row.id for row in self.rows]

        def read(using: str) -> Any:
            stored = messages(using).filter(pk__in=ids, payload__isnull=False)
            return stored.defer("failure").order_by("-created_us").first()

        found = filter(None, read_each(read).found.values())
        return max(found, key=lambda stored: stored.created_us, default=None)

    def without_secrets(self) -> CeleryMessage | None:
        """Return the newest row whose payload was deleted for its secrets."""
        ids = [row.id for row in self.rows]

        def read(using: str) -> list[CeleryMessage]:
            return list(messages(using).filter(pk__in=ids, payload=None, failure__isnull=False))

        found = (stored for rows in read_each(read).found.values() for stored in rows)
        masked = filter(remaining_arguments, found)
        return max(masked, key=lambda stored: stored.created_us, default=None)

    def arguments(self) -> CallArguments | None:
        """Return the unmasked arguments of the row `with_payload`."""
        return None if (stored := self.with_payload()) is None else read_arguments(stored)


@dataclass(frozen=True, slots=True)
class LiveCeleryTask:
    """What a task's page polls."""

    row: CeleryTaskDetail
    related: TaskSections


def find_celery_task(task_id: str, cursor: HistoryCursor | None = None) -> CeleryTaskDetail:
    """Return a task's messages, which are none if it is unknown. Raises QueryTimeoutError."""

    def read(using: str) -> list[CeleryMessageRow]:
        # Without a limit and an order, only the index on the id can serve this.
        stored = messages(using).filter(task_id=task_id).defer("payload", "failure")
        return [CeleryMessageRow.of(each, using) for each in stored]

    if unstorable_reason(task_id):
        return CeleryTaskDetail([], HistoryPage(()), unreadable=[])
    results = read_each(read)
    rows = [row for found in results.found.values() for row in found]
    rows.sort(key=lambda row: row.sort_key)
    below = [row for row in rows if cursor is None or row.sort_key > (-cursor.position, cursor.key)]
    listed = cut_page(below, LISTED_ROWS, lambda row: HistoryCursor(row.created_us, row.id))
    return CeleryTaskDetail(rows[:MESSAGE_ROWS], listed, list(results.errors))


def live_celery_task(task_id: str, _now_ms: int) -> LiveCeleryTask | None:
    """Return the data of a task's topic, or None if it has no messages."""
    task = find_celery_task(task_id)
    return LiveCeleryTask(task, TaskSections(progress=None)) if task.rows else None
