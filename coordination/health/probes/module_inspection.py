"""Finds the skipped modules of a project that has no heartbeats."""

import math
from collections.abc import Iterator

from coordination.health.causes import Cause
from coordination.health.findings import RawProblem
from coordination.health.probes.inspections import Inspection
from coordination.health.rules.module_problems import problems_of
from coordination.workers.supervisor.skipped_modules import skipped_modules


class ModuleInspection(Inspection):
    """Searches the modules of this process, once."""

    causes = frozenset({Cause.MODULE_SKIPPED})

    def _find(self) -> Iterator[RawProblem]:
        return problems_of(skipped_modules())

    def _pause_s(self) -> float:
        return math.inf
