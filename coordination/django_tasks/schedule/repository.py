"""Reads and advances schedules. A run is enqueued by the transaction that advances its row."""

from collections.abc import Collection
from datetime import UTC, datetime
from typing import Final

from django.conf import settings
from django.db import connections
from django.db.models import QuerySet

from coordination import conf
from coordination.connections.django_db.orm_isolation import read_committed
from coordination.django_tasks.framework import TaskResultStatus
from coordination.django_tasks.results import is_unstarted
from coordination.django_tasks.schedule import planning
from coordination.django_tasks.schedule.declarations import PeriodicTask, named_schedules
from coordination.django_tasks.schedule.replacement import COUNTS_AS_RUN, replace_runs
from coordination.django_tasks.schedule.tables import NEVER_US, SUPERSEDED, ScheduleRow
from coordination.django_tasks.tables import SKIPPED, TaskRow
from coordination.failpoints import hit
from coordination.kernel.timestamps import to_us

_NOW_US: Final = {
    "postgresql": "SELECT extract(epoch FROM clock_timestamp()) * 1000000",
    "mysql": "SELECT timestampdiff(MICROSECOND, '1970-01-01', utc_timestamp(6))",
}


def now_us(using: str) -> int:
    """Return the time by the database's clock. That of SQLite is the host's."""
    connection = connections[using]
    if connection.vendor not in _NOW_US:
        return to_us(datetime.now(UTC))
    with connection.cursor() as cursor:
        cursor.execute(_NOW_US[connection.vendor])
        return int(cursor.fetchone()[0])


def read(names: Collection[str], *, using: str) -> dict[str, ScheduleRow]:
    """Return the rows of those schedules that have one, by name."""
    return ScheduleRow.objects.using(using).in_bulk(list(names))


def read_unretired(*, excluding: Collection[str], using: str) -> list[ScheduleRow]:
    """Return the rows, of any project, that are neither retired nor named in `excluding`."""
    rows = ScheduleRow.objects.using(using).exclude(pk__in=excluding)
    return list(rows.filter(retired_us=None))


def own_project() -> str:
    """Return this project's name in the table. Several projects may have the default NODE."""
    return f"{conf.current().node} {settings.SETTINGS_MODULE}"


def unstarted_run(
    row: ScheduleRow, periodic: PeriodicTask, *, at_us: int, using: str
) -> str | None:
    """Return the id of an earlier run that has not started, or is postponed.

    A run in a queue that the task no longer uses does not count: that queue may have no worker.
    """
    runs = TaskRow.objects.using(using).filter(pk__in=planning.earlier_runs(row, at_us))
    destination = (periodic.task.backend, periodic.task.queue_name)
    for run in runs.only("call"):
        is_same_queue = (run.call["backend"], run.call["queue"]) == destination
        if is_same_queue and is_unstarted(run.pk, using=using):
            return str(run.pk)
    return None


def register(periodic: PeriodicTask, *, at_us: int, using: str) -> None:
    """Create a schedule's row, unless it exists. The first run is the next one after `at_us`."""
    row = ScheduleRow(
        name=periodic.key,
        timetable=str(periodic.timetable),
        next_run_us=periodic.timetable.next_after(at_us),
        **_confirmation(at_us),
    )
    with read_committed(using):
        ScheduleRow.objects.using(using).bulk_create([row], ignore_conflicts=True)


def reschedule(
    row: ScheduleRow, periodic: PeriodicTask, *, next_run_us: int, at_us: int, using: str
) -> bool:
    """Set a row's timetable and next run. Return False if the row has changed since it was read."""
    with read_committed(using):
        return _advance(row, periodic, next_run_us=next_run_us, at_us=at_us, using=using)


def confirm(names: Collection[str], *, at_us: int, using: str) -> None:
    """Record that a sweeper with the timetables of these schedules is running."""
    rows = ScheduleRow.objects.using(using)
    with read_committed(using):
        rows.filter(pk__in=_lock(names, using)).update(**_confirmation(at_us))


def retire(row: ScheduleRow, *, at_us: int, using: str) -> None:
    """Mark a schedule as removed, unless a sweeper has confirmed it since it was read."""
    rows = ScheduleRow.objects.using(using).filter(confirmed_us=row.confirmed_us)
    with read_committed(using):
        rows.filter(pk__in=_lock([row.pk], using)).update(retired_us=at_us)


def supersede(row: ScheduleRow, *, at_us: int, using: str) -> None:
    """Retire a schedule, and confirm a timetable that keeps every running sweeper out."""
    with read_committed(using):
        _unchanged(row, using).filter(pk__in=_lock([row.pk], using)).update(
            timetable=SUPERSEDED, next_run_us=NEVER_US, confirmed_us=at_us, retired_us=at_us
        )


def set_paused(periodic: PeriodicTask, *, is_paused: bool, using: str) -> bool:
    """Pause or resume a schedule, and return whether that has changed it."""
    rows = ScheduleRow.objects.using(using).filter(pk=periodic.key)
    with read_committed(using):
        at_us = now_us(using)
        register(periodic, at_us=at_us, using=using)
        updated = rows.exclude(is_paused=is_paused).update(
            is_paused=is_paused,
            timetable=str(periodic.timetable),
            confirmed_us=at_us,
            retired_us=None,
            next_run_us=NEVER_US if is_paused else periodic.timetable.next_after(at_us),
            error="",
        )
    return updated == 1


def enqueue_due(row: ScheduleRow, periodic: PeriodicTask, *, at_us: int, using: str) -> str | None:
    """Enqueue the run that is due, and return its id. Return None if another process has it."""
    next_run_us = periodic.timetable.next_after(at_us)
    hit("schedule.claim.before")
    with read_committed(using):
        if not _advance(row, periodic, next_run_us=next_run_us, at_us=at_us, using=using):
            return None
        hit("schedule.claim.after")
        result_id = _enqueue(row, periodic, at_us, using)
        hit("schedule.enqueue.after")
    hit("schedule.commit.after")
    return result_id


def enqueue_extra(periodic: PeriodicTask, *, using: str) -> str:
    """Enqueue a run besides the scheduled ones, and return its id."""
    with read_committed(using):
        at_us = now_us(using)
        register(periodic, at_us=at_us, using=using)
        row = ScheduleRow.objects.using(using).select_for_update().get(pk=periodic.key)
        return _enqueue(row, periodic, at_us, using)


def save_error(row: ScheduleRow, error: str, *, using: str) -> None:
    """Record why the run that is due could not be enqueued."""
    with read_committed(using):
        _unchanged(row, using).update(error=error)


def _unchanged(row: ScheduleRow, using: str) -> QuerySet[ScheduleRow]:
    return ScheduleRow.objects.using(using).filter(
        pk=row.pk, next_run_us=row.next_run_us, last_run_us=row.last_run_us, is_paused=row.is_paused
    )


def _confirmation(at_us: int) -> dict[str, object]:
    return {"confirmed_us": at_us, "project": own_project(), "retired_us": None}


def _lock(names: Collection[str], using: str) -> Collection[str]:
    """Lock rows, and return their names. Waiting for a frozen process would hold up the others."""
    if not connections[using].features.has_select_for_update_skip_locked:
        return names
    rows = ScheduleRow.objects.using(using).filter(pk__in=names)
    return list(rows.select_for_update(skip_locked=True).values_list("pk", flat=True))


def _advance(
    row: ScheduleRow, periodic: PeriodicTask, *, next_run_us: int, at_us: int, using: str
) -> bool:
    if not _lock([row.pk], using):
        return False
    updated = _unchanged(row, using).update(
        timetable=str(periodic.timetable), next_run_us=next_run_us, error="", **_confirmation(at_us)
    )
    return updated == 1


def _enqueue(row: ScheduleRow, periodic: PeriodicTask, at_us: int, using: str) -> str:
    result = periodic.task.enqueue(**periodic.kwargs)
    replace_runs(row.run_ids, newer_id=result.id, using=using)
    earlier = set(planning.earlier_runs(row, at_us)) - {result.id}  # it may have been joined
    has_names = bool(named_schedules(periodic.task.module_path))
    remembered = planning.runs_to_remember(_read_earlier_runs(earlier, using), has_names=has_names)
    ScheduleRow.objects.using(using).filter(pk=row.pk).update(
        last_run_us=at_us, last_result_id=result.id, unfinished_ids=remembered, error=""
    )
    return result.id


def _read_earlier_runs(ids: Collection[str], using: str) -> list[planning.EarlierRun]:
    runs = TaskRow.objects.using(using).filter(COUNTS_AS_RUN, pk__in=ids).order_by("-enqueued_at")
    columns = runs.values_list("pk", "finished_at", "status", f"call__{SKIPPED}")
    return [
        planning.EarlierRun(
            id=id_,
            is_finished=finished_at is not None,
            has_succeeded=status == TaskResultStatus.SUCCESSFUL and not skipped,
        )
        for id_, finished_at, status, skipped in columns
    ]
