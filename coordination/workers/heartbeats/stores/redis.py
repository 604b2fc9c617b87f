"""Stores each process's latest heartbeat in the Redis store of `TRANSACTIONS["MAILBOX"]`.

The key `concord:{node}:workers` is a hash from process name to `<Redis time in ms> <JSON>`. A clean
shutdown moves the entry to `concord:{node}:stopped`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from coordination.workers.heartbeats.stores.protocol import (
    READ_TIMEOUT_MS,
    RETENTION_S,
    HeartbeatStore,
)
from coordination.workers.heartbeats.types import LastHeartbeat, ProcessReports, ProcessStatus

if TYPE_CHECKING:
    from coordination.connections.redis.store import RedisStore

WRITE_TIMEOUT_MS: Final = 500
"""The timeout for writing a heartbeat. It is short because the process has other work to do."""

_SAVE: Final = """
local time = redis.call('TIME')
local now = string.format('%.0f', time[1] * 1000 + math.floor(time[2] / 1000))
redis.call('HSET', KEYS[1], ARGV[1], now .. ' ' .. ARGV[2])
redis.call('EXPIRE', KEYS[1], ARGV[3])
"""


class RedisHeartbeatStore(HeartbeatStore):
    """Keeps the heartbeats in one Redis hash, and the shutdowns in another."""

    def __init__(self, store: RedisStore, node: str) -> None:
        self._store = store
        self._heartbeats_key = f"concord:{{{node}}}:workers"
        self._shutdowns_key = f"concord:{{{node}}}:stopped"
        self._save = store.script(_SAVE)

    def save(self, name: str, report: ProcessStatus) -> None:
        """Replace the heartbeat of the named process."""
        self._write(self._heartbeats_key, name, report)

    def save_shutdown(self, name: str, report: ProcessStatus) -> None:
        """Replace the heartbeat of the named process with a record of its clean shutdown."""
        self._write(self._shutdowns_key, name, report)
        self.remove(name)

    def remove(self, name: str) -> None:
        """Delete the heartbeat of the named process."""
        self._store.call("HDEL", self._heartbeats_key, name, deadline_ms=WRITE_TIMEOUT_MS)

    def read_reports(self, *, deadline_ms: int = READ_TIMEOUT_MS) -> ProcessReports:
        """Return the heartbeats and shutdowns of the last hour, and delete older ones."""
        keys = (self._heartbeats_key, self._shutdowns_key)
        commands = [("TIME",), *(("HGETALL", key) for key in keys)]
        (seconds, micros), *hashes = self._store.pipeline(commands, deadline_ms=deadline_ms)
        now_ms = int(seconds) * 1000 + int(micros) // 1000
        heartbeats, shutdowns = (
            self._prune(key, _parse(fields, now_ms), deadline_ms)
            for key, fields in zip(keys, hashes, strict=True)
        )
        return ProcessReports(heartbeats=heartbeats, shutdowns=shutdowns)

    def _write(self, key: str, name: str, report: ProcessStatus) -> None:
        self._save([key], [name, report.text(), RETENTION_S], deadline_ms=WRITE_TIMEOUT_MS)

    def _prune(
        self, key: str, reports: list[LastHeartbeat], deadline_ms: int
    ) -> list[LastHeartbeat]:
        """Delete the expired reports from the hash `key`, and return the others."""
        expired = [last.name for last in reports if last.ago_ms > RETENTION_S * 1000]
        if expired:
            self._store.call("HDEL", key, *expired, deadline_ms=deadline_ms)
        return [last for last in reports if last.name not in expired]


def _parse(fields: list[bytes], now_ms: int) -> list[LastHeartbeat]:
    reports = []
    for name, stored in sorted(zip(fields[::2], fields[1::2], strict=True)):
        at_ms, _, text = stored.partition(b" ")
        ago_ms = max(0, now_ms - int(at_ms))
        reports.append(
            LastHeartbeat(name=name.decode(), ago_ms=ago_ms, report=ProcessStatus.read(text))
        )
    return reports
