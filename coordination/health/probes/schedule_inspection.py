"""Finds the periodic tasks that are overdue or have failed."""

from collections.abc import Iterator

from django.db import connections

from coordination.health.causes import Cause
from coordination.health.findings import RawProblem
from coordination.health.probes.inspections import DEADLINE_MS, Inspection
from coordination.health.rules.schedule_problems import problems_of
from coordination.runtime import clock


class ScheduleInspection(Inspection):
    """Reads the schedules of one task backend. Without periodic tasks, it does no I/O."""

    causes = frozenset({Cause.SCHEDULE_OVERDUE, Cause.SCHEDULE_FAILED})
    every_s = 15.0
    follows_servers = True
    rechecks_findings = False

    def __init__(self, backend: str) -> None:
        super().__init__()
        self._backend = backend

    def _find(self) -> Iterator[RawProblem]:
        from coordination.django_tasks.operator.schedule_facts import read_schedules

        try:
            schedules = read_schedules(self._backend, deadline_ms=DEADLINE_MS)
        finally:
            connections.close_all()
        for schedule in schedules:
            yield from problems_of(schedule, clock.time_ms())
