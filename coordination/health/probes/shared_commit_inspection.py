"""Finds the databases in ATOMIC_DATABASES that cannot share a commit."""

from collections.abc import Iterator, Sequence

from django.db import connections

from coordination import conf
from coordination.health.causes import Cause
from coordination.health.findings import RawProblem
from coordination.health.probes.database_inspection import PostgreSQLInspection
from coordination.health.probes.inspections import Inspection
from coordination.health.rules.shared_commit_problems import problems_of
from coordination.kernel.commit_obstacles import DatabaseFacts, find_obstacles
from coordination.kernel.settings.values import DATABASE


class SharedCommitInspection(Inspection):
    """Compares the results of the databases' own inspections, and sends no query."""

    causes = frozenset({Cause.COMMIT_UNSUPPORTED})
    follows_servers = True

    def __init__(self, databases: Sequence[PostgreSQLInspection]) -> None:
        super().__init__()
        self._databases = {database.alias: database for database in databases}

    def _find(self) -> Iterator[RawProblem]:
        settings = conf.current()
        obstacles = find_obstacles(
            [self._facts(alias) for alias in settings.atomic_databases],
            coordinator=self._facts(settings.transactions.using),
            has_default_register=settings.transactions.register == DATABASE,
            allows_sequential=settings.unsafe_sequential_commit,
        )
        return problems_of(obstacles)

    def _facts(self, alias: str) -> DatabaseFacts:
        settings = conf.current()
        vendor = connections[alias].vendor
        if (inspected := self._databases.get(alias)) is None:
            return DatabaseFacts(alias=alias, vendor=vendor)
        # NOT_MIGRATED and GRANT_MISSING report these.
        has_other_cause = alias == settings.transactions.using or inspected.denied
        return DatabaseFacts(
            alias=alias,
            vendor=vendor,
            never_prepares=alias in settings.never_prepare,
            prepared_max=inspected.prepared_max,
            missing_tables=() if has_other_cause else inspected.missing_block_tables,
        )
