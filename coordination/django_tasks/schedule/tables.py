"""The model that records the last and next run of each schedule, beside the tasks' results."""

from datetime import datetime
from typing import Final

from django.db import models
from django.utils.translation import gettext_lazy as _

from coordination.base.columns import ExactTextField
from coordination.kernel.timestamps import from_us

NEVER_US: Final = 32_503_680_000_000_000
"""A paused schedule's next run, in the year 3000."""
SUPERSEDED: Final = "superseded by named schedules"
"""The timetable of a row without a name, once its task has only named schedules."""


class ScheduleRow(models.Model):
    """The state of one schedule. Times are microseconds, which no time zone setting affects."""

    # The task's dotted path, followed by a colon and the schedule's name if it has one.
    name = ExactTextField(primary_key=True, max_length=255)
    # The timetable from which `next_run_us` was computed.
    timetable = models.TextField()
    # When a sweeper with that timetable last showed that it is running.
    confirmed_us = models.BigIntegerField(default=0)
    next_run_us = models.BigIntegerField()
    last_run_us = models.BigIntegerField(null=True)
    last_result_id = models.TextField(default="")
    # Why the run that is due could not be enqueued.
    error = models.TextField(default="")
    is_paused = models.BooleanField(default=False, db_default=False)
    # The project that confirmed the row last. Only that project may retire it.
    project = models.TextField(null=True)
    # When a sweeper found that the project no longer declares the schedule.
    retired_us = models.BigIntegerField(null=True)
    # The earlier runs that had not finished when the last one was enqueued. For a task with named
    # schedules, also the latest failures; see `planning.runs_to_remember`.
    unfinished_ids = models.JSONField(null=True)

    class Meta:
        db_table = "concord_schedule"
        default_permissions = ()
        verbose_name = _("schedule")
        verbose_name_plural = _("schedules")

    def __str__(self) -> str:
        return str(self.name)

    @property
    def is_retired(self) -> bool:
        """Whether the schedule was removed."""
        return self.retired_us is not None

    @property
    def run_ids(self) -> list[str]:
        """The result ids of the last run, and of the earlier ones that still matter."""
        return [*(self.unfinished_ids or ()), self.last_result_id]

    @property
    def last_run_at(self) -> datetime | None:
        """When the last run was enqueued."""
        return from_us(self.last_run_us) if self.last_run_us else None

    @property
    def next_run_at(self) -> datetime | None:
        """When the next run is due, unless the schedule is paused."""
        return None if self.is_paused else from_us(self.next_run_us)
