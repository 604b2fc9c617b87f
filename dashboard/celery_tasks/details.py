"""Reads the messages of one Celery task."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

from coordination.celery_outbox.core.states import AWAITING_OPERATOR, DISCARDABLE
from coordination.celery_outbox.operator.arguments import CallArguments, read_arguments
from coordination.celery_outbox.row_changes import messages

from ..task_results.live import TaskSections
from .rows import CeleryMessageRow
from .table import read_each

MESSAGE_ROWS: Final = 100


@dataclass(frozen=True, slots=True)
class CeleryTaskDetail:
    """The latest messages of a task, newest first, and the databases that did not answer."""

    rows: list[CeleryMessageRow]
    has_more: bool
    unreadable: list[str]

    @property
    def open_rows(self) -> list[CeleryMessageRow]:
        """The messages that an operator can still discard."""
        return [row for row in self.rows if row.state in DISCARDABLE]

    @property
    def can_resend(self) -> bool:
        """Whether a message is lost or held."""
        return any(row.state in AWAITING_OPERATOR for row in self.rows)

    def to_detail_json(self) -> dict[str, Any]:
        """Return the facts after whose change the page must be rendered again."""
        return {"messages": [f"{row.id} {row.state} {row.sends} {row.starts}" for row in self.rows]}

    def arguments(self) -> CallArguments | None:
        """Return the unmasked arguments of the newest message that still has them."""
        ids = [row.id for row in self.rows]

        def read(using: str) -> Any:
            stored = messages(using).filter(pk__in=ids, payload__isnull=False)
            return stored.order_by("-created_us").first()

        found = filter(None, read_each(read).found.values())
        newest = max(found, key=lambda stored: stored.created_us, default=None)
        return newest and read_arguments(newest)


@dataclass(frozen=True, slots=True)
class LiveCeleryTask:
    """What a task's page polls."""

    row: CeleryTaskDetail
    related: TaskSections


def find_celery_task(task_id: str) -> CeleryTaskDetail:
    """Return a task's messages, which are none if it is unknown. Raises QueryTimeoutError."""

    def read(using: str) -> list[CeleryMessageRow]:
        # Without a limit and an order, only the index on the id can serve this.
        stored = messages(using).filter(task_id=task_id).defer("payload")
        return [CeleryMessageRow.of(each, using) for each in stored]

    if not task_id.isprintable():
        return CeleryTaskDetail([], has_more=False, unreadable=[])
    results = read_each(read)
    rows = [row for found in results.found.values() for row in found]
    rows.sort(key=lambda row: row.sort_key)
    return CeleryTaskDetail(rows[:MESSAGE_ROWS], len(rows) > MESSAGE_ROWS, list(results.errors))


def live_celery_task(task_id: str, _now_ms: int) -> LiveCeleryTask | None:
    """Return the data of a task's topic, or None if it has no messages."""
    task = find_celery_task(task_id)
    return LiveCeleryTask(task, TaskSections(progress=None)) if task.rows else None
