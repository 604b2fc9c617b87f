"""A django-celery-beat scheduler that can run in several processes without sending a task twice.

It applies the scheduler of `coordination.workers.beat` to schedules that are stored in the
database.
"""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

from django.conf import settings
from django.db import Error as DatabaseError
from django.db.models import F
from django.utils import timezone

from coordination.connections.django_db.lifecycle import close_old_connections
from coordination.optional_packages import CELERY_BEAT
from coordination.runtime.datetimes import for_database, instants
from coordination.workers.beat import SharedScheduler, clamp_to_now

with CELERY_BEAT.needed_by("SharedDatabaseScheduler"):
    from django_celery_beat.schedulers import DatabaseScheduler, ModelEntry


class RowEntry(ModelEntry):
    """A schedule entry read from a `PeriodicTask` row."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        """Create the entry, and correct the time of its last run.

        A naive local time is made aware. A future time, stored by a beat with a fast clock, becomes
        the current time.
        """
        super().__init__(*args, **kwargs)
        last_run: datetime = self.model.last_run_at
        if _is_local(last_run):
            # django-celery-beat would treat this naive local time as UTC. If it is ambiguous
            # because daylight saving ended, assume the later time: that can delay a run, but never
            # repeats one.
            now, candidates = datetime.now(UTC), instants(last_run)
            last_run = max((each for each in candidates if each <= now), default=now)
        self.last_run_at = clamp_to_now(self, last_run)


class SharedDatabaseScheduler(SharedScheduler, DatabaseScheduler):
    """A django-celery-beat scheduler that can run in several beat processes at once.

    Unlike django-celery-beat's own, it saves each run at once, so that the other processes see it.
    """

    Entry = RowEntry
    outage_errors = (*SharedScheduler.outage_errors, DatabaseError)
    away = outage_errors
    _last_timestamp: datetime | None = None

    def schedule_changed(self) -> bool:
        """Return whether any periodic task has changed since the last call.

        Database errors are raised to the caller. django-celery-beat's own method catches them and
        logs a traceback on every call.
        """
        close_old_connections()
        before, now = self._last_timestamp, self.Changes.last_change()
        self._last_timestamp = now
        return bool(now and before and now != before)

    def reserve(self, entry: Any) -> Any:
        """Advance a schedule entry to its next run, in memory only.

        The entry's `PeriodicTask` row is updated only when the task is actually sent.
        """
        self._schedule[entry.name] = next_entry = next(entry)
        return next_entry

    def _is_unsent(self, entry: Any, last_run: Any) -> bool:
        if last_run is None:  # the task was deleted or disabled
            return False
        enabled, ran_at = last_run
        row = self._row(entry).filter(enabled=enabled)
        if ran_at is not None and _is_local(ran_at):
            stored = [for_database(each, using=row.db) for each in instants(ran_at)]
            row = row.filter(last_run_at__in=[ran_at, *stored])
        else:
            row = row.filter(last_run_at=ran_at)
        return bool(row.update(enabled=enabled))

    def _load_last_run(self, entry: Any) -> Any:
        row = self._row(entry).filter(enabled=True).first()
        if row is None:
            self._schedule.pop(entry.name)
            return None
        last_run = row.enabled, row.last_run_at
        self._schedule[entry.name] = self.Entry(row, app=self.app)
        return last_run

    def _save_last_run(self, entry: Any) -> Any:
        row, ran_at = self._row(entry), entry.model.last_run_at
        if timezone.is_aware(ran_at):
            ran_at = for_database(ran_at, using=row.db)
        row.update(last_run_at=ran_at, total_run_count=F("total_run_count") + 1)
        return True, ran_at

    def _row(self, entry: Any) -> Any:
        return self.Model.objects.filter(pk=entry.model.pk)


def _is_local(moment: datetime) -> bool:
    """Return whether a `PeriodicTask` timestamp is a naive datetime in the local `TIME_ZONE`.

    That is the case with `USE_TZ = False`, unless `DJANGO_CELERY_BEAT_TZ_AWARE` is False.
    """
    return timezone.is_naive(moment) and getattr(settings, "DJANGO_CELERY_BEAT_TZ_AWARE", True)
