"""The same for the schedules that django-celery-beat keeps in the database (`beat` says what)."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

from django.conf import settings
from django.db import Error as DatabaseError
from django.db.models import F
from django.utils import timezone
from django_celery_beat.schedulers import DatabaseScheduler, ModelEntry

from coordination.connections.renewing import close_old_connections
from coordination.datetimes import for_database, instants
from coordination.workers.beat import SharedScheduler, not_ahead


class RowEntry(ModelEntry):
    """A periodic task as its row was read."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        """As django-celery-beat makes it."""
        super().__init__(*args, **kwargs)
        last_run: datetime = self.model.last_run_at
        if _is_local(last_run):
            # django-celery-beat would take it for UTC. In the repeated hour, assuming the later
            # time can delay a run, but never repeats one.
            now, candidates = datetime.now(UTC), instants(last_run)
            last_run = max((each for each in candidates if each <= now), default=now)
        self.last_run_at = not_ahead(self, last_run)


class SharedDatabaseScheduler(SharedScheduler, DatabaseScheduler):
    """Sends what the table of periodic tasks says, together with every other beat that does so.

    Each run is written to the row at once; django-celery-beat's own scheduler does that minutes
    later, and so does not see what another one has sent.
    """

    Entry = RowEntry
    away = (*SharedScheduler.away, DatabaseError)
    _last_timestamp: datetime | None = None

    def schedule_changed(self) -> bool:
        """Whether anybody has changed a row since this was asked last.

        Raises what the database raises; django-celery-beat logs a traceback each time it is asked.
        """
        close_old_connections()
        before, now = self._last_timestamp, self.Changes.last_change()
        self._last_timestamp = now
        return bool(now and before and now != before)

    def reserve(self, entry: Any) -> Any:
        """Go on to its next run; the row is written when this one is sent."""
        self._schedule[entry.name] = begun = next(entry)
        return begun

    def _is_last(self, entry: Any, known: Any) -> bool:
        if known is None:  # it was deleted or disabled
            return False
        enabled, ran_at = known
        row = self._row(entry).filter(enabled=enabled)
        if ran_at is not None and _is_local(ran_at):
            stored = [for_database(each, using=row.db) for each in instants(ran_at)]
            row = row.filter(last_run_at__in=[ran_at, *stored])
        else:
            row = row.filter(last_run_at=ran_at)
        return bool(row.update(enabled=enabled))

    def _recall(self, entry: Any) -> Any:
        row = self._row(entry).filter(enabled=True).first()
        if row is None:
            self._schedule.pop(entry.name)
            return None
        told = row.enabled, row.last_run_at
        self._schedule[entry.name] = self.Entry(row, app=self.app)
        return told

    def _tell(self, entry: Any) -> Any:
        row, ran_at = self._row(entry), entry.model.last_run_at
        if timezone.is_aware(ran_at):
            ran_at = for_database(ran_at, using=row.db)
        row.update(last_run_at=ran_at, total_run_count=F("total_run_count") + 1)
        return True, ran_at

    def _row(self, entry: Any) -> Any:
        return self.Model.objects.filter(pk=entry.model.pk)


def _is_local(moment: datetime) -> bool:
    """Return whether a time from a row is naive in TIME_ZONE, as it is with USE_TZ = False."""
    return timezone.is_naive(moment) and getattr(settings, "DJANGO_CELERY_BEAT_TZ_AWARE", True)
