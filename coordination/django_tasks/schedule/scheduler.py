"""The sweeper's loop that enqueues periodic tasks. Any number of them may run."""

import logging
import math
import threading
from typing import Final

from django.db import connections

from coordination.django_tasks.backend import QueueBackend
from coordination.django_tasks.database_retry import DATABASE_OUTAGES
from coordination.django_tasks.schedule import repository
from coordination.django_tasks.schedule.declarations import PeriodicTask, periodic_tasks
from coordination.django_tasks.schedule.tables import ScheduleRow
from coordination.kernel.text_sanitizer import storable
from coordination.observing.polling_loop import PollIntervals, run_loop
from coordination.runtime import clock

logger = logging.getLogger(__name__)

PAUSE_MAX_S: Final = 30.0
"""The longest sleep, because the database's clock can be set and a laptop suspended."""
RECHECK_S: Final = 0.25
"""How soon a row is read again after this or another process has changed it."""
RETRY_S: Final = 5.0
CONFIRM_US: Final = 25_000_000
ABANDONED_US: Final = 90_000_000
"""After this long without a confirmation, no running sweeper has a row's timetable."""


class TaskScheduler:
    """Enqueues the periodic tasks of one backend."""

    def __init__(self, backend: QueueBackend) -> None:
        self._tasks = periodic_tasks(backend.alias)
        self.name = f"Enqueuing the periodic tasks of {backend.alias!r}"
        self._using = backend.database
        self._unapplied = set(self._tasks)
        """The schedules whose rows have not yet had this process's timetable."""
        self._wake_at = -math.inf
        # On SQLite any write can fail a transaction of the project, so confirmations begin only
        # when there is another timetable to keep out.
        self._confirms = connections[self._using].vendor != "sqlite"

    def run(self, stop: threading.Event) -> None:
        """Enqueue each run when it is due, until `stop` is set."""
        run_loop(
            self.name,
            self.step,
            intervals=PollIntervals(busy_s=PAUSE_MAX_S, idle_s=PAUSE_MAX_S),
            stop=stop,
            due_in=lambda: self._wake_at - clock.monotonic(),
        )

    def step(self) -> int:
        """Enqueue the runs that are due. Return 0, because `run` sleeps until the next one."""
        rows = repository.read(self._tasks, using=self._using)
        now_us = repository.now_us(self._using)
        started = clock.monotonic()
        pauses = [self._visit(task, rows.get(name), now_us) for name, task in self._tasks.items()]
        self._wake_at = started + min(pauses, default=PAUSE_MAX_S)
        own = [
            row for name, row in rows.items() if row.timetable == str(self._tasks[name].timetable)
        ]
        if self._confirms and any(now_us - row.confirmed_us > CONFIRM_US for row in own):
            repository.confirm([row.pk for row in own], at_us=now_us, using=self._using)
        return 0

    def _visit(self, periodic: PeriodicTask, row: ScheduleRow | None, now_us: int) -> float:
        """Do what one schedule needs now, and return the seconds until it needs more."""
        if row is None:
            repository.register(periodic, at_us=now_us, using=self._using)
            return 0
        if row.timetable != str(periodic.timetable):
            return self._take_over(periodic, row, now_us)
        self._unapplied.discard(row.pk)
        if row.next_run_us <= now_us:
            return self._enqueue(periodic, row, now_us)
        return (row.next_run_us - now_us) / 1e6

    def _take_over(self, periodic: PeriodicTask, row: ScheduleRow, now_us: int) -> float:
        """Apply this process's timetable at its start, or once the row's own sweepers are gone."""
        self._confirms = True
        is_starting = row.pk in self._unapplied
        if is_starting and row.next_run_us <= now_us:
            next_run_us = row.next_run_us
        elif is_starting:
            next_run_us = periodic.timetable.next_after(now_us)
        elif now_us - row.confirmed_us > ABANDONED_US:
            next_run_us = periodic.timetable.next_after(row.confirmed_us)
        else:
            return PAUSE_MAX_S
        repository.reschedule(
            row, periodic, next_run_us=next_run_us, at_us=now_us, using=self._using
        )
        return RECHECK_S

    def _enqueue(self, periodic: PeriodicTask, row: ScheduleRow, now_us: int) -> float:
        try:
            result_id = repository.enqueue_due(row, periodic, at_us=now_us, using=self._using)
        except DATABASE_OUTAGES:
            raise  # the loop waits for the database
        except Exception as error:  # a full queue, for example, must not hold up other schedules
            if not row.error:
                logger.exception("Cannot enqueue periodic task %s; will retry.", row.pk)
            text = storable(f"{type(error).__name__}: {error}")
            repository.save_error(row, text, using=self._using)
            return RETRY_S
        if result_id is None:
            return RECHECK_S
        logger.info("Enqueued periodic task %s as %s.", row.pk, result_id)
        return (periodic.timetable.next_after(now_us) - now_us) / 1e6
