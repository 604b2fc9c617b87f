"""The sweeper's loop that enqueues periodic tasks. Any number of them may run."""

import logging
import math
import threading
from collections.abc import Iterable
from typing import Final

from django.db import Error as DjangoError
from django.db import connections

from coordination.base.observer.polling_loop import SAFETY_POLL_S, PollIntervals, run_loop
from coordination.connections.database_errors import is_transient
from coordination.django_tasks.backend import QueueBackend
from coordination.django_tasks.schedule import planning, replacement, repository
from coordination.django_tasks.schedule.declarations import PeriodicTask, periodic_tasks
from coordination.django_tasks.schedule.tables import SUPERSEDED, ScheduleRow
from coordination.kernel.text_sanitizer import storable
from coordination.queues.app_modules import TASK_MODULES
from coordination.runtime import clock

logger = logging.getLogger(__name__)

PAUSE_MAX_S: Final = 30.0
"""The longest sleep, because the database's clock can be set and a laptop suspended."""
RECHECK_S: Final = 0.25
"""How soon a row is read again after this or another process has changed it."""
RETRY_S: Final = 5.0
OVERLAP_POLL_S: Final = 1.0
"""How often the runs that have a newer one beside them are checked for a failed attempt."""
CONFIRM_US: Final = 25_000_000


class TaskScheduler:
    """Enqueues the periodic tasks of one backend."""

    def __init__(self, backend: QueueBackend) -> None:
        self._tasks = periodic_tasks(backend.alias)
        self.name = f"Enqueuing the periodic tasks of {backend.alias!r}"
        self._using = backend.database
        self._unapplied = set(self._tasks)
        """The schedules whose rows have not yet had this process's timetable."""
        self._skipping: set[str] = set()
        """The schedules whose skipped runs have been logged."""
        self._retirer = _ScheduleRetirer(self._using)
        self._superseder = _UnnamedScheduleSuperseder(self._tasks.values(), self._using)
        self._wake_at = -math.inf
        # On SQLite any write can fail a transaction of the project, so confirmations begin only
        # when there is another timetable to keep out.
        self._confirms = connections[self._using].vendor != "sqlite"

    def run(self, stop: threading.Event) -> None:
        """Enqueue each run when it is due, until `stop` is set."""
        pause_s = PAUSE_MAX_S if self._tasks else SAFETY_POLL_S
        run_loop(
            self.name,
            self.step,
            intervals=PollIntervals(busy_s=pause_s, idle_s=pause_s),
            stop=stop,
            due_in=lambda: self._wake_at - clock.monotonic(),
        )

    def step(self) -> int:
        """Enqueue the runs that are due. Return 0, because `run` sleeps until the next one."""
        rows = repository.read(self._tasks, using=self._using)
        now_us = repository.now_us(self._using)
        started = clock.monotonic()
        self._superseder.step(now_us, confirms=self._confirms)
        pauses = [self._visit(task, rows.get(name), now_us) for name, task in self._tasks.items()]
        has_overlap = False
        for row in rows.values():
            has_overlap |= replacement.replace_late_failures(row, using=self._using)
        if has_overlap:
            pauses.append(OVERLAP_POLL_S)
        own = [
            row
            for name, row in rows.items()
            if row.timetable == str(self._tasks[name].timetable)
            and not row.is_retired  # only a new plan may clear that mark
        ]
        if self._confirms and any(abs(now_us - row.confirmed_us) > CONFIRM_US for row in own):
            repository.confirm([row.pk for row in own], at_us=now_us, using=self._using)
        self._retirer.step(now_us)
        idle_s = PAUSE_MAX_S if self._retirer.has_found_rows else SAFETY_POLL_S
        self._wake_at = started + min(pauses, default=idle_s)
        return 0

    def _visit(self, periodic: PeriodicTask, row: ScheduleRow | None, now_us: int) -> float:
        """Do what one schedule needs now, and return the seconds until it needs more."""
        if row is None:
            repository.register(periodic, at_us=now_us, using=self._using)
            return 0
        if row.is_paused:
            return _seconds_to_next_run(periodic, now_us)  # it may have been resumed by then
        has_other_timetable = row.timetable != str(periodic.timetable)
        self._confirms |= has_other_timetable
        next_run_us = planning.planned_run(
            row, periodic.timetable, now_us=now_us, is_starting=row.pk in self._unapplied
        )
        if next_run_us is None:
            return PAUSE_MAX_S
        if has_other_timetable or row.is_retired or next_run_us != row.next_run_us:
            self._reschedule(periodic, row, now_us, next_run_us=next_run_us)
            return RECHECK_S
        self._unapplied.discard(row.pk)
        if next_run_us > now_us:
            return (next_run_us - now_us) / 1e6
        if result_id := repository.unstarted_run(row, periodic, at_us=now_us, using=self._using):
            return self._skip(periodic, row, now_us, result_id)
        self._skipping.discard(row.pk)
        return self._enqueue(periodic, row, now_us)

    def _skip(self, periodic: PeriodicTask, row: ScheduleRow, now_us: int, result_id: str) -> float:
        next_run_us = periodic.timetable.next_after(now_us)
        if not self._reschedule(periodic, row, now_us, next_run_us=next_run_us):
            return RECHECK_S
        if row.pk not in self._skipping:
            logger.info("Skipping runs of periodic task %s until %s starts.", row.pk, result_id)
            self._skipping.add(row.pk)
        return _seconds_to_next_run(periodic, now_us)

    def _reschedule(
        self, periodic: PeriodicTask, row: ScheduleRow, now_us: int, *, next_run_us: int
    ) -> bool:
        return repository.reschedule(
            row, periodic, next_run_us=next_run_us, at_us=now_us, using=self._using
        )

    def _enqueue(self, periodic: PeriodicTask, row: ScheduleRow, now_us: int) -> float:
        try:
            result_id = repository.enqueue_due(row, periodic, at_us=now_us, using=self._using)
        except Exception as error:  # a full queue, for example, must not hold up other schedules
            if isinstance(error, DjangoError) and is_transient(error):
                raise  # the loop waits for the database
            text = storable(f"{type(error).__name__}: {error}")
            repository.save_error(row, text, using=self._using)
            if not row.error:
                logger.exception("Cannot enqueue periodic task %s; will retry.", row.pk)
            return RETRY_S
        if result_id is None:
            return RECHECK_S
        logger.info("Enqueued periodic task %s as %s.", row.pk, result_id)
        # The next step reads whether an earlier run is still working.
        return min(OVERLAP_POLL_S, _seconds_to_next_run(periodic, now_us))


class _ScheduleRetirer:
    """Retires this project's rows that this process does not declare.

    A retired schedule does not make up a run when it is restored. The mark stops no other run: a
    running sweeper that still declares the schedule clears it.
    """

    def __init__(self, using: str) -> None:
        self._using = using
        self._declared = set(periodic_tasks())
        self._has_import_errors = any(TASK_MODULES.load_errors())
        self._broken_modules = tuple(f"{module}." for module in TASK_MODULES.failures())
        self._is_starting = True
        self.has_found_rows = False

    def step(self, now_us: int) -> None:
        """Retire the rows at the start, and later those whose sweepers have stopped."""
        if self._has_import_errors:  # a broken deploy is downtime, and removes nothing
            return
        rows = repository.read_unretired(excluding=self._declared, using=self._using)
        for row in rows:
            if not _is_own(row) or row.name.startswith(self._broken_modules):
                continue
            self.has_found_rows = True
            if self._is_starting or planning.is_unattended(row, now_us):
                repository.retire(row, at_us=now_us, using=self._using)
        self._is_starting = False


class _UnnamedScheduleSuperseder:
    """Keeps sweepers with older code from enqueuing a schedule that has since been given a name.

    As with a changed timetable, the sweeper that started last decides.
    """

    def __init__(self, schedules: Iterable[PeriodicTask], using: str) -> None:
        self._using = using
        self._paths = {periodic.task.module_path for periodic in schedules} - set(periodic_tasks())
        self._unapplied = set(self._paths)

    def step(self, now_us: int, *, confirms: bool) -> None:
        """Supersede the rows at the start. Then confirm that, until another sweeper takes over."""
        rows = repository.read(self._paths, using=self._using)
        self._paths = {path for path, row in rows.items() if _is_own(row) and not row.is_paused}
        for path in self._paths:
            row = rows[path]
            is_stale = abs(now_us - row.confirmed_us) > CONFIRM_US
            if row.timetable == SUPERSEDED:
                self._unapplied.discard(path)
                needs_write = confirms and is_stale
            else:
                needs_write = path in self._unapplied
            if needs_write:
                repository.supersede(row, at_us=now_us, using=self._using)


def _is_own(row: ScheduleRow) -> bool:
    return row.project == repository.own_project()


def _seconds_to_next_run(periodic: PeriodicTask, now_us: int) -> float:
    return (periodic.timetable.next_after(now_us) - now_us) / 1e6
