"""Marks the rows of removed schedules, so that a restored one does not make up a run."""

import sys

from coordination.django_tasks.schedule import planning, repository
from coordination.django_tasks.schedule.declarations import periodic_tasks
from coordination.django_tasks.schedule.tables import ScheduleRow
from coordination.queues.app_modules import TASK_MODULES


class ScheduleRetirer:
    """Retires this project's rows that this process does not declare.

    The mark stops no run: a running sweeper that still declares the schedule clears it.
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


def _is_own(row: ScheduleRow) -> bool:
    if row.project is None:  # written by Concord 0.4
        return row.name.partition(".")[0] in sys.modules
    return row.project == repository.own_project()
