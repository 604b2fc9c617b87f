"""Stores each process's latest heartbeat in the coordinator's database. See `functions.sql`."""

# ruff: noqa: S608 - only constants are interpolated

from typing import Final

from coordination.connections.postgresql.pool import DEADLINE_MS, PostgreSQLPool
from coordination.workers.heartbeats.stores.protocol import (
    READ_TIMEOUT_MS,
    RETENTION_S,
    HeartbeatStore,
)
from coordination.workers.heartbeats.types import (
    LastHeartbeat,
    ProcessReports,
    ProcessStatus,
)

RECONNECT_S: Final = 15
"""How long the processes get to send a heartbeat after the server has started."""

_SAVE: Final = """
SELECT concord_heartbeat_save(%s, %s, %s, %s), set_config('synchronous_commit', 'off', true)"""
_PRUNE: Final = """
DELETE FROM concord_heartbeat WHERE hour < now() - interval '2 hours'
RETURNING set_config('synchronous_commit', 'off', true)"""
_READ: Final = f"""
WITH processes AS (
    SELECT DISTINCT ON (name) * FROM concord_heartbeat_read(%(node)s)
    WHERE sent_at > now() - interval '{RETENTION_S} s' ORDER BY name, sent_at DESC
)
SELECT json_build_object(
    'processes', ARRAY(SELECT json_build_array(name, report, is_shutdown,
        (extract(epoch FROM now() - sent_at) * 1000)::bigint) FROM processes ORDER BY name),
    'server_up_s', extract(epoch FROM now() - pg_postmaster_start_time()))"""


class PostgreSQLHeartbeatStore(HeartbeatStore):
    """Keeps the heartbeats in the table `concord_heartbeat`. No write waits for the disk."""

    min_interval_s = 2.5

    def __init__(self, using: str, node: str) -> None:
        self._pool = PostgreSQLPool(using, store=using, rarely_blocks=True)
        self._node = node

    def save(self, name: str, report: ProcessStatus) -> None:
        """Replace the heartbeat of the named process."""
        self._write(name, report, is_shutdown=False)

    def save_shutdown(self, name: str, report: ProcessStatus) -> None:
        """Replace the heartbeat of the named process with a record of its clean shutdown."""
        self._write(name, report, is_shutdown=True)

    def _write(self, name: str, report: ProcessStatus, *, is_shutdown: bool) -> None:
        values = (self._node, name, report.text(), is_shutdown)
        ((is_first_of_hour, _),) = self._pool.rows(
            _SAVE, values, deadline_ms=DEADLINE_MS, urgent=True
        )
        if is_first_of_hour:
            self._pool.rows(_PRUNE, deadline_ms=DEADLINE_MS)

    def read_reports(self, *, deadline_ms: int = READ_TIMEOUT_MS) -> ProcessReports:
        """Return the heartbeats and shutdowns of the last hour, sorted by name."""
        row = self._pool.value(_READ, {"node": self._node}, deadline_ms=deadline_ms)
        heartbeats: list[LastHeartbeat] = []
        shutdowns: list[LastHeartbeat] = []
        for name, report, is_shutdown, ago_ms in row["processes"]:
            last = LastHeartbeat(
                name=name, ago_ms=max(0, ago_ms), report=ProcessStatus.read(report)
            )
            (shutdowns if is_shutdown else heartbeats).append(last)
        has_just_started = row["server_up_s"] < RECONNECT_S
        return ProcessReports(
            heartbeats=heartbeats,
            shutdowns=shutdowns,
            is_reconnecting=has_just_started and any(last.is_silent for last in heartbeats),
        )
