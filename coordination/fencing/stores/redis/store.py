"""Fenced values in Redis. One Lua script compares the token, writes and emits the event."""

import zlib
from pathlib import Path

from coordination.connections.redis.durability import UNCHECKED, StoreDurability
from coordination.connections.redis.lua import LuaFolder
from coordination.connections.redis.store import Command, RedisStore
from coordination.fencing.core.types import FencedWriteId, FencedWriteResult
from coordination.kernel.names import quote_name
from coordination.runtime.retry import retry_if_unknown

SHARDS = 16
PREFIXES = tuple(f"concord:{{fenced-{shard}}}:" for shard in range(SHARDS))
TOMBSTONE_TTL_MS = 7 * 24 * 3_600_000
"""How long Redis keeps the fencing token of a deleted value, to go on rejecting stale writes.

This must be longer than a former lock holder could stay paused.
"""
LUA = LuaFolder(Path(__file__).parent)


class RedisFencedValueStore:
    """Implements `FencedValueStore` for Redis."""

    def __init__(
        self, store: RedisStore, *, node: str, durability: StoreDurability = UNCHECKED
    ) -> None:
        self.alias = store.alias
        self._durability = durability
        self._store = store
        self._node = node
        self._write = store.script(LUA.source("write"))

    def read(self, name: str) -> tuple[str | None, int]:
        key = f"{_shard(name)}value:{name}"
        value, token = self._store.call("HMGET", key, "value", "token")
        return None if value is None else value.decode(), int(token or 0)

    def write(
        self,
        name: str,
        value: str | None,
        *,
        fence: int | None,
        call: FencedWriteId,
        expected: str | None = None,
        return_differing: bool = False,
    ) -> FencedWriteResult:
        self._durability.verify()
        operation = "delete" if value is None else "set"
        check = (expected or "", "1" if return_differing else "")
        return self._run(name, operation, value or "", fence=fence, call=call, check=check)

    def claim(self, name: str, *, fence: int, call: FencedWriteId) -> FencedWriteResult:
        return self._run(name, "claim", "", fence=fence, call=call, check=("", ""))

    def _run(
        self,
        name: str,
        operation: str,
        value: str,
        *,
        fence: int | None,
        call: FencedWriteId,
        check: tuple[str, str],
    ) -> FencedWriteResult:
        arguments = (
            name,
            self._node,
            call.id,
            operation,
            value,
            "" if fence is None else str(fence),
            call.result_ttl_ms,
            TOMBSTONE_TTL_MS,
            *check,
        )
        keys = _keys(name, call.id)
        status, current_token, *differing = retry_if_unknown(
            lambda deadline_ms: self._write(keys, arguments, deadline_ms=deadline_ms),
            deadline_ms=self._store.deadline_ms,
        )
        return FencedWriteResult(
            current_token=int(current_token),
            refused=status != b"written",
            changed=status == b"changed",
            differing=differing[0].decode() if differing else None,
        )


def _keys(name: str, op_id: str) -> Command:
    shard = _shard(name)
    # The result key includes the value's name, so one op id can be used on two values.
    result_key = f"{shard}answer:{quote_name(name)} {op_id}"
    return (f"{shard}value:{name}", result_key, f"{shard}position", f"{shard}events")


def _shard(name: str) -> str:
    # CRC-32 only spreads names over shards. It is not used for security.
    return PREFIXES[zlib.crc32(name.encode()) % SHARDS]
