"""Stores each process's latest heartbeat in the Redis store of `TRANSACTIONS["MAILBOX"]`.

The key `concord:{node}:workers` is a hash from process name to `<Redis time in ms> <JSON>`. A clean
shutdown moves the entry to `concord:{node}:stopped`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from coordination import conf, registry
from coordination.workers.types import LastHeartbeat, ProcessStatus

if TYPE_CHECKING:
    from coordination.connections.redis.store import RedisStore

RETENTION_S: Final = 3600
"""How long the last heartbeat of a dead process is kept."""
WRITE_TIMEOUT_MS: Final = 500
"""The timeout for writing a heartbeat. It is short because the process has other work to do."""
READ_TIMEOUT_MS: Final = 1000

_SAVE: Final = """
local time = redis.call('TIME')
local now = string.format('%.0f', time[1] * 1000 + math.floor(time[2] / 1000))
redis.call('HSET', KEYS[1], ARGV[1], now .. ' ' .. ARGV[2])
redis.call('EXPIRE', KEYS[1], ARGV[3])
"""


class HeartbeatStore:
    """Saves and reads the heartbeats of all processes that share one `NODE` setting, in Redis.

    Every method can raise StoreUnavailable or OutcomeUnknown.
    """

    def __init__(self, store: RedisStore, node: str, name: str = "workers") -> None:
        self._store = store
        self._key = f"concord:{{{node}}}:{name}"
        self._save = store.script(_SAVE)

    def save(self, name: str, report: ProcessStatus) -> None:
        """Replace the heartbeat of the named process."""
        self._save([self._key], [name, report.text(), RETENTION_S], deadline_ms=WRITE_TIMEOUT_MS)

    def remove(self, name: str) -> None:
        """Delete the heartbeat of a process that has shut down cleanly."""
        self._store.call("HDEL", self._key, name, deadline_ms=WRITE_TIMEOUT_MS)

    def read(self, *, deadline_ms: int = READ_TIMEOUT_MS) -> list[LastHeartbeat]:
        """Return the heartbeats of the last hour, sorted by name, and delete older ones."""
        commands = [("TIME",), ("HGETALL", self._key)]
        (seconds, micros), fields = self._store.pipeline(commands, deadline_ms=deadline_ms)
        now_ms = int(seconds) * 1000 + int(micros) // 1000
        heartbeats = []
        for name, stored in zip(fields[::2], fields[1::2], strict=True):
            at_ms, _, text = stored.partition(b" ")
            ago_ms = max(0, now_ms - int(at_ms))
            heartbeats.append(
                LastHeartbeat(name=name.decode(), ago_ms=ago_ms, report=ProcessStatus.read(text))
            )
        if expired := [each.name for each in heartbeats if each.ago_ms > RETENTION_S * 1000]:
            self._store.call("HDEL", self._key, *expired, deadline_ms=deadline_ms)
        return sorted(
            (each for each in heartbeats if each.name not in expired), key=lambda each: each.name
        )


@conf.cached
def get_heartbeat_store(name: str = "workers") -> HeartbeatStore | None:
    """Return the heartbeat store of this `NODE`, or None if no Redis store is configured for it."""
    settings = conf.current()
    alias = settings.transactions.mailbox
    return (
        None if alias is None else HeartbeatStore(registry.redis_store(alias), settings.node, name)
    )


def get_shutdown_store() -> HeartbeatStore | None:
    """Return the store of the last reports of the processes that have shut down cleanly."""
    return get_heartbeat_store("stopped")
