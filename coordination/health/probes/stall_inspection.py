"""Finds the stalled queues of a project that has no heartbeats."""

from collections.abc import Iterator

from coordination.health.causes import Cause
from coordination.health.findings import RawProblem
from coordination.health.probes.inspections import Inspection
from coordination.health.rules.stall_problems import stalled_queues
from coordination.runtime import clock
from coordination.workers.heartbeats import report_files


class StallInspection(Inspection):
    """Reads the files in which consumers report their stalls."""

    causes = frozenset({Cause.QUEUE_STALLED, Cause.LONG_POSTPONED})

    def _find(self) -> Iterator[RawProblem]:
        return stalled_queues(report_files.read_stalls(), clock.time_ms())
