"""The queries that keep the task pages live. Results emit no events, so the feed polls them."""

from __future__ import annotations

from dataclasses import asdict, dataclass
from typing import Any

from django.db import DatabaseError
from django.utils.translation import gettext_lazy as _

from coordination.connections.django_db.deadlines import statement_deadline
from coordination.django_tasks.configured_backends import task_backends
from coordination.django_tasks.operator.states import attempt_count, is_stopping, listed_tasks

from ..database import QueryTimeoutError
from ..lists.filters import RowFilter
from ..lists.shared_rows import FirstRows, read_shared
from . import queries
from .progress import ProgressBar, progress_bar
from .result_list import filtered_database, newest_first, task_table


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskPageStage:
    """The facts after whose change a task's page must be rendered again."""

    state: str
    attempts: int
    is_stopping: bool

    def to_detail_json(self) -> dict[str, Any]:
        return asdict(self)


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskSections:
    """The part of a task's page that its script renders."""

    progress: ProgressBar | None

    def to_json(self) -> dict[str, Any]:
        return asdict(self)


@dataclass(frozen=True, slots=True, kw_only=True)
class LiveTask:
    """What the page of an unfinished task polls."""

    row: TaskPageStage
    related: TaskSections


def live_task(result_id: str, _now_ms: int) -> LiveTask | None:
    """Return a task's stage and progress, without reading its values. Raises DatabaseError."""
    for using in task_backends().databases:
        tasks = listed_tasks(using).annotate(attempt_count=attempt_count())
        with statement_deadline(using):
            stored = tasks.filter(pk=result_id).only("progress", "stop_request").first()
        if stored is not None:
            stage = TaskPageStage(
                state=stored.state,
                attempts=stored.attempt_count,
                is_stopping=is_stopping(stored.state, stored.stop_request),
            )
            return LiveTask(row=stage, related=TaskSections(progress=progress_bar(stored)))
    return None


def first_rows(row_filter: RowFilter, *, now_ms: int, limit: int) -> FirstRows:
    """Return the newest matching tasks, and whether more follow. Raises QueryTimeoutError."""
    key = ("task-results", str(row_filter), limit)
    return read_shared(
        key,
        lambda: _read(row_filter, now_ms, limit),
        unreadable=_("The task results cannot be read"),
    )


def count_by_state(_now_ms: int) -> dict[str, int]:
    """Count the tasks in the first backend's database. Raises the error of a failed query."""
    backends = task_backends()
    if not backends.usable:
        return {}
    database = backends.usable[0].database
    with statement_deadline(database):
        return queries.count_by_state(database)


def _read(row_filter: RowFilter, now_ms: int, limit: int) -> FirstRows | None:
    backends = task_backends()
    if not backends.usable:
        return (), False
    database = filtered_database(row_filter, backends)
    newest = newest_first(task_table(database))
    try:
        with statement_deadline(database):
            found, has_more = newest.first(row_filter, now_ms=now_ms, limit=limit)
    except DatabaseError, QueryTimeoutError:
        return None
    return tuple(positioned.row for positioned in found), has_more
