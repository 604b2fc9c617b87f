"""What operators see of the schedules, and their action on one."""

from dataclasses import dataclass
from datetime import datetime
from typing import Final

from coordination.connections.django_db.deadlines import translate_connection_errors
from coordination.django_tasks.backend import QueueBackend
from coordination.django_tasks.configured_backends import task_backends
from coordination.django_tasks.schedule import repository
from coordination.django_tasks.schedule.declarations import (
    PeriodicTask,
    named_schedules,
    periodic_tasks,
)
from coordination.django_tasks.schedule.tables import ScheduleRow
from coordination.django_tasks.schedule.timetables import CronTimetable
from coordination.exceptions import InvalidArgument
from coordination.kernel.reprs import short_repr
from coordination.kernel.schedule_keys import task_path
from coordination.kernel.suggestions import unknown_message
from coordination.queues.app_modules import load_declarations

OVERDUE_US: Final = 30_000_000


@dataclass(frozen=True, slots=True, kw_only=True)
class ScheduleStatus:
    """A schedule with its last and next run."""

    name: str
    """The task's dotted path, followed by a colon and the schedule's name if it has one."""
    backend: str
    cron: str | None
    every_s: float | None
    timezone: str
    last_run_at: datetime | None
    last_result_id: str
    next_run_at: datetime | None
    """None until a sweeper has seen the schedule, and while it is paused."""
    is_paused: bool
    unstarted_id: str | None
    """The id of an earlier run that must start before another one is enqueued."""
    is_overdue: bool
    error: str


def statuses() -> list[ScheduleStatus]:
    """Return the project's schedules. Raises StoreUnavailable or OutcomeUnknown."""
    load_declarations()
    found = []
    for backend in task_backends(strict=True).usable:
        tasks = periodic_tasks(backend.alias)
        if not tasks:
            continue
        with translate_connection_errors(backend.database):
            rows = repository.read(tasks, using=backend.database)
            now_us = repository.now_us(backend.database)
            found += [
                _status(backend, task, rows.get(name), now_us) for name, task in tasks.items()
            ]
    return found


def run_now(name: str) -> str:
    """Enqueue a periodic task without changing its next run, and return the result's id.

    Raises InvalidArgument for an unknown name, and the errors of `Queue.publish`.
    """
    periodic, using = find(name)
    with translate_connection_errors(using):
        return repository.enqueue_extra(periodic, using=using)


def find(name: str) -> tuple[PeriodicTask, str]:
    """Return a schedule and the database alias of its row. Raises InvalidArgument."""
    load_declarations()
    backends = {backend.alias: backend for backend in task_backends(strict=True).usable}
    tasks = periodic_tasks(*backends) if backends else {}
    if name not in tasks:
        path = task_path(name)
        if named := [key for key in named_schedules(path) if key in tasks]:
            naming = "without a name" if name == path else short_repr(name)
            keys = ", ".join(repr(key) for key in tasks if key in (path, *named))
            raise InvalidArgument(f"Task {path} has no schedule {naming}. Pass one of {keys}.")
        raise InvalidArgument(unknown_message("periodic task", name, list(tasks)))
    return tasks[name], backends[tasks[name].task.backend].database


def _status(
    backend: QueueBackend, periodic: PeriodicTask, row: ScheduleRow | None, now_us: int
) -> ScheduleStatus:
    timetable = periodic.timetable
    unstarted_id = None
    if row is not None:
        unstarted_id = repository.unstarted_run(row, periodic, at_us=now_us, using=backend.database)
    return ScheduleStatus(
        name=periodic.key,
        backend=backend.alias,
        cron=timetable.expression if isinstance(timetable, CronTimetable) else None,
        every_s=None if isinstance(timetable, CronTimetable) else timetable.every_ms / 1000,
        timezone=str(timetable.zone) if isinstance(timetable, CronTimetable) else "",
        last_run_at=row.last_run_at if row else None,
        last_result_id=row.last_result_id if row else "",
        next_run_at=row.next_run_at if row else None,
        is_paused=row is not None and row.is_paused,
        unstarted_id=unstarted_id,
        is_overdue=row is not None and now_us - row.next_run_us > OVERDUE_US,
        error=row.error if row else "",
    )
