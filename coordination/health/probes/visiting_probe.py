"""Checks the databases that a sweeper or observer only visits, without a connection for each."""

from typing import Final

from django.db import connections

from coordination.connections import visits
from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement, StatementError
from coordination.connections.postgresql.pool import DEADLINE_MS, PostgreSQLPool
from coordination.connections.shared_connections import borrowed_sessions, close_idle
from coordination.connections.statements import Params, Row
from coordination.health.probes.background_probe import BackgroundProbe
from coordination.health.probes.inspections import ServerCheck
from coordination.health.reachability import CURRENT_S, ProbeHistory
from coordination.runtime import clock
from coordination.transactions.recovery.lanes import Lanes

VISITS_PER_S: Final = 2
"""How many of a server's healthy databases are checked in a second."""

_LIMIT_LOCK_WAIT: Final = Statement("SELECT set_config('lock_timeout', '1s', true)")


class SharedSessionPool(PostgreSQLPool):
    """Runs the statements of a health check on the session that the background loops share."""

    def rows(
        self, sql: str, params: Params = (), *, deadline_ms: int = DEADLINE_MS, urgent: bool = False
    ) -> list[Row]:
        """Run one statement as its own transaction, and return its rows."""
        statements = (_LIMIT_LOCK_WAIT, Statement(sql, params))
        with borrowed_sessions(connections[self.alias], urgent=urgent):
            try:
                return database.run(self.alias, *statements, deadline_ms=deadline_ms)[-1].rows
            except StatementError as error:
                raise self._rejected(error) from error

    def drop(self) -> None:
        """Make the next check use a new session."""
        close_idle(self.alias)


class VisitingProbe(BackgroundProbe):
    """Checks a database that has no kept session, in turn with the others of its server."""

    def __init__(self, check: ServerCheck, lanes: Lanes) -> None:
        super().__init__(check)
        assert check.server is not None
        assert check.inspection is not None
        self._alias = check.server.alias
        self._lanes = lanes
        self.trial = None  # each visit opens a connection
        plan = visits.current()
        self._address = plan.servers[self._alias]
        every_s = max(check.inspection.every_s, plan.transient_count(self._alias) / VISITS_PER_S)
        check.inspection.every_s = every_s
        self._history = ProbeHistory(current_s=CURRENT_S + every_s)

    def request(self) -> None:
        """Queue a check if the inspection is due, or if a needed database has failed the last."""
        has_failed = self._history.failures > 0
        is_due = (self.inspection and self.inspection.is_due) or (has_failed and self.server)
        if is_due and self._attempt_at is None:
            # A silent database must not keep delaying the others.
            lane = f"concord-health-{self._address}{'-failing' if has_failed else ''}"
            self._lanes.submit(lane, self._alias, self._visit)

    def _visit(self) -> None:
        if self._is_closed:
            return
        self._attempt_at = clock.monotonic()
        with borrowed_sessions(connections[self._alias], urgent=False):
            self._attempt(retries=False)
