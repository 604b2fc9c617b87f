"""Learns which databases the project's `distributed_atomic()` blocks need.

No setting names them, and the outage of an unrelated database must not raise an alert.
"""

from collections.abc import Collection
from contextlib import suppress
from dataclasses import replace
from typing import Final

from coordination.connections.postgresql.pool import PostgreSQLPool
from coordination.exceptions import StoreUnavailable
from coordination.health import queries
from coordination.health.causes import Cause
from coordination.health.facts import ServerUse
from coordination.health.probes.inspections import DEADLINE_MS
from coordination.runtime import clock
from coordination.transactions.block import declarations
from coordination.transactions.core.types import BLOCK_PARTICIPANT

BRANCHES_MAX: Final = 2_000
READ_EVERY_S: Final = 10.0

# During a long outage, other transactions displace the database's branches. Its incident remains.
_USED: Final = f"""
SELECT "using", true AS is_written FROM (
    SELECT "using", node, participant FROM concord_branch ORDER BY id DESC LIMIT {BRANCHES_MAX}
) AS recent WHERE node = %s AND starts_with(participant, '{BLOCK_PARTICIPANT}')
UNION SELECT subject, params->>'is_written_by_blocks' = 'true' FROM concord_incident
WHERE ended_at IS NULL AND cause = '{Cause.DATABASE_UNREACHABLE}'
    AND params->>'is_for_blocks' = 'true'
"""  # noqa: S608 - only constants are interpolated


class BlockDatabases:
    """Remembers, for the life of the process, the databases in which blocks have committed."""

    def __init__(self, candidates: Collection[str], *, node: str) -> None:
        self._candidates = frozenset(candidates)
        self._node = node
        self._due_at = 0.0
        self._used: frozenset[str] = frozenset()
        self._written: frozenset[str] = frozenset()

    def current_use(self, server: ServerUse) -> ServerUse | None:
        """Return how blocks use a database, or None if no commit or decorator has named it."""
        declared = list(declarations.decorated.values())
        if server.alias not in self._used.union(*declared):
            return None
        return replace(server, is_written_by_blocks=server.alias in self._written)

    def read_if_due(self, coordinator: PostgreSQLPool) -> None:
        """Add the databases of the latest blocks, unless every candidate is known."""
        if self._candidates <= self._written or clock.monotonic() < self._due_at:
            return
        self._due_at = clock.monotonic() + READ_EVERY_S
        with suppress(StoreUnavailable):  # other checks report a missing table or grant
            rows = coordinator.rows(_USED, (self._node,), deadline_ms=DEADLINE_MS)
            self._written |= {alias for alias, is_written in rows if is_written}
            self._used |= {alias for alias, _ in rows}

    def ping(self, pool: PostgreSQLPool) -> None:
        """Ping a needed database. One that blocks only read may be a replica."""
        is_written = pool.alias in self._written
        refusal = pool.value(queries.PING if is_written else "SELECT NULL", deadline_ms=DEADLINE_MS)
        queries.check_refusal(pool, refusal)
