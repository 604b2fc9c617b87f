"""Checks whether changed settings have left data behind."""

from django.db import connections

from coordination import conf
from coordination.health.abandoned.review import find_abandoned
from coordination.health.causes import Cause
from coordination.health.findings import RawProblem
from coordination.health.probes.inspections import Inspection
from coordination.health.rules.abandoned_problems import abandoned_problem


class LayoutInspection(Inspection):
    """Reads the node's layout history, and searches the stores only after a change."""

    causes = frozenset({Cause.DATA_ABANDONED})
    every_s = 15.0
    follows_servers = True

    def __init__(self) -> None:
        super().__init__()
        self._wants_search = False

    def expire(self) -> None:
        super().expire()
        self._wants_search = True

    def _find(self) -> list[RawProblem]:
        fresh = self._wants_search
        self._wants_search = False
        stores = () if self.has_run else conf.current().stores
        try:
            found = find_abandoned(fresh=fresh, started_ms=conf.STARTED_MS, mark=stores)
        finally:
            connections.close_all()
        return [abandoned_problem(data) for data in found]
