"""Versioned values in Redis, for optimistic locking.

One Lua script compares the version, writes the value and emits the event.
"""

import zlib
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path

from coordination.connections.redis.durability import UNCHECKED, StoreDurability
from coordination.connections.redis.lua import LuaFolder
from coordination.connections.redis.store import Command, RedisStore
from coordination.runtime.retry import retry_if_unknown
from coordination.versions.core.types import ABSENT, VersionSnapshot

SHARDS = 16
PREFIXES = tuple(f"concord:{{optimistic-{shard}}}:" for shard in range(SHARDS))
RETRY_TTL_MS = 20_000
"""How long Redis remembers the result of a write, so that a retry after a lost reply is safe.

All retries of a write end much sooner than this.
"""
LUA = LuaFolder(Path(__file__).parent)


class RedisVersions:
    """Implements `VersionStore` for Redis."""

    def __init__(
        self, store: RedisStore, *, node: str, durability: StoreDurability = UNCHECKED
    ) -> None:
        self.alias = store.alias
        self._durability = durability
        self._store = store
        self._node = node
        self._write = store.script(LUA.source("write"))

    def block(self) -> AbstractContextManager[None]:
        """Return a no-op context manager, because Redis cannot roll back an attempt's work."""
        return nullcontext()

    def may_see_newer(self) -> bool:
        """Return True: a retry after a conflict always reads the latest value from Redis."""
        return True

    def read(self, name: str) -> VersionSnapshot:
        key = f"{_shard(name)}value:{name}"
        value, version, writer = self._store.call("HMGET", key, "value", "version", "writer")
        if version is None:
            return ABSENT
        return VersionSnapshot(version=int(version), value=value.decode(), writer=writer.decode())

    def write(self, name: str, snapshot: VersionSnapshot, value: str, *, call: str) -> bool:
        self._durability.verify()
        keys = _keys(name, call)
        arguments = (name, self._node, call, snapshot.version, snapshot.writer, value, RETRY_TTL_MS)
        written = retry_if_unknown(
            lambda deadline_ms: self._write(keys, arguments, deadline_ms=deadline_ms),
            deadline_ms=self._store.deadline_ms,
        )
        return bool(written)

    def is_unchanged(self, name: str, snapshot: VersionSnapshot) -> bool:
        now = self.read(name)
        return (now.version, now.writer) == (snapshot.version, snapshot.writer)

    def is_conflict(self, error: BaseException) -> bool:
        """Return False: errors from the caller's `with` block are never retried on Redis.

        Unlike a database transaction, Redis cannot roll back what the block has already done.
        """
        return False


def _keys(name: str, call: str) -> Command:
    shard = _shard(name)
    own = (f"{shard}value:{name}", f"{shard}answer:{call}")
    return (*own, f"{shard}position", f"{shard}events")


def _shard(name: str) -> str:
    # CRC-32 only spreads names over shards. It is not used for security.
    return PREFIXES[zlib.crc32(name.encode()) % SHARDS]
