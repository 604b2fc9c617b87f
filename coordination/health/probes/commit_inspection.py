"""Looks up the commits of blocks whose branches stay prepared. The coordinator has none of them."""

from collections.abc import Iterable, Sequence

from django.db import connections

from coordination import conf
from coordination.health.findings import RawProblem
from coordination.health.probes.database_inspection import PostgreSQLInspection
from coordination.health.probes.inspections import Inspection
from coordination.health.rules import transaction_problems
from coordination.runtime import clock
from coordination.transactions.core.live_commit import LiveCommit
from coordination.transactions.deciding import lookup
from coordination.transactions.deciding.sessions import REQUEST_S


class CommitInspection(Inspection):
    """Runs only after the inspection of a database has seen such a branch.

    It has a thread of its own, because it is likely to wait for a database that is down.
    """

    every_s = 2.0
    follows_servers = True
    outage_delay_s = REQUEST_S
    rechecks_findings = False

    def __init__(self, databases: Sequence[PostgreSQLInspection]) -> None:
        super().__init__()
        self._databases = databases
        self.commits: Sequence[LiveCommit] = ()

    @property
    def is_due(self) -> bool:
        """Whether the next poll runs the inspection."""
        return bool(self.commits or self._aliases()) and super().is_due

    def _aliases(self) -> list[str]:
        return [database.alias for database in self._databases if database.has_old_branches]

    def _find(self) -> Iterable[RawProblem]:
        try:
            self.commits = lookup.unfinished(self._aliases())
        finally:
            connections.close_all()
        limits = conf.current().transactions
        return transaction_problems.unfinished_commits(
            self.commits,
            stuck_ms=limits.stuck_ms,
            resend_after_ms=limits.resend_after_ms,
            now_ms=clock.time_ms(),
        )
