"""Reads the periodic tasks, with their last and next runs."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from coordination.connections.django_db.deadlines import statement_deadlines
from coordination.django_tasks.configured_backends import task_backends
from coordination.django_tasks.operator.last_errors import read_last_errors
from coordination.django_tasks.operator.selection import tasks_with_ids
from coordination.kernel.schedule_keys import task_path
from coordination.security.redaction import redact_text

from ..format.timestamps import epoch_ms
from .links import list_query

if TYPE_CHECKING:
    from coordination.django_tasks.schedule.status import ScheduleStatus


def read_schedules() -> dict[str, Any]:
    """Return the data of the Schedule page as JSON. Schedules that need attention come first."""
    if not task_backends().usable:
        return {"schedules": [], "needs_scheduler": False}
    from coordination.django_tasks.schedule.status import statuses  # needs the tasks framework

    with statement_deadlines():
        found = statuses()
        last_runs = _last_runs([status.last_result_id for status in found if status.last_result_id])
    rows = [_row(status, *last_runs.get(status.last_result_id, (None, ""))) for status in found]
    rows.sort(key=lambda row: (not (row["error"] or row["is_overdue"]), row["name"]))
    valid = [status for status in found if not (status.error or status.is_paused)]
    return {
        "schedules": rows,
        "needs_scheduler": any(status.is_overdue or not status.next_run_at for status in valid),
    }


def _last_runs(ids: list[str]) -> dict[str, tuple[str, str]]:
    """Return the state of each task that is not pruned yet, and the error of a failing one."""
    runs = {}
    for tasks in tasks_with_ids(ids):
        found = tasks.values_list("pk", "state", "has_expired")
        states = {pk: "expired" if has_expired else state for pk, state, has_expired in found}
        failing = [task_id for task_id, state in states.items() if state in ("retrying", "failed")]
        errors = read_last_errors(failing, using=tasks.db)
        runs.update(
            {task_id: (state, errors.get(task_id, "")) for task_id, state in states.items()}
        )
    return runs


def _row(status: ScheduleStatus, last_state: str | None, last_error: str) -> dict[str, Any]:
    backends = task_backends()
    databases = {backend.alias: backend.database for backend in backends.usable}
    return {
        "name": status.name,
        "list_query": list_query(task_path(status.name), databases[status.backend], backends),
        "cron": status.cron,
        "timezone": status.timezone,
        "every_ms": round((status.every_s or 0) * 1000),
        "last_run_ms": epoch_ms(status.last_run_at),
        "last_result_id": status.last_result_id,
        "last_state": last_state,
        "next_run_ms": epoch_ms(status.next_run_at),
        "is_paused": status.is_paused,
        "is_overdue": status.is_overdue,
        "unstarted_id": None if status.is_paused else status.unstarted_id,
        "error": redact_text(status.error) or last_error,
    }
