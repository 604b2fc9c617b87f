"""Reads how the recent commits have ended."""

from collections.abc import Iterator
from typing import Final

from coordination.connections.postgresql.pool import PostgreSQLPool
from coordination.health import thresholds
from coordination.health.causes import Cause
from coordination.health.facts import RecentCommits
from coordination.health.probes.inspections import DEADLINE_MS, Inspection
from coordination.runtime import clock
from coordination.transactions.core.endings import Ending
from coordination.transactions.endings.queries import recent_endings

FAILING_EVERY_S: Final = 2.0


class EndingInspection(Inspection):
    """Counts the endings of blocks and transactions by name, in the coordinator's database."""

    causes = frozenset({Cause.COMMITS_STOPPED, Cause.ABORTS_SPIKING})
    every_s = 8.0
    follows_servers = True
    rechecks_findings = False

    def __init__(self, pool: PostgreSQLPool) -> None:
        super().__init__()
        self._pool = pool
        self._has_failures = False

    def _pause_s(self) -> float:
        # Otherwise the rule for participants, which runs at each poll, would alert first.
        return FAILING_EVERY_S if self._has_failures else self.every_s

    def _find(self) -> Iterator[RecentCommits]:
        window_ms = thresholds.COMMIT_HISTORY_MS
        endings = recent_endings(self._pool, window_ms=window_ms, deadline_ms=DEADLINE_MS)
        start_ms = clock.time_ms() - thresholds.OUTCOME_WINDOW_MS
        self._has_failures = any(
            group.ending is Ending.FAILED and group.last_ms > start_ms for group in endings
        )
        yield RecentCommits(endings)
