"""Counts amounts per time window in Redis, for windowed counters and rate limits.

A Lua script does the counting, using the Redis server's clock.
"""

from coordination import conf
from coordination.connections.redis.store import RedisStore
from coordination.counters.core.types import RETRY_TTL_MS, WindowResult, WindowSpec
from coordination.counters.stores.redis.store import LUA, shard_of, shard_prefix
from coordination.kernel.names import quote_name
from coordination.runtime.retry import retry_if_unknown


class RedisWindows:
    """The windowed counters and rate limits of one Redis store."""

    def __init__(self, store: RedisStore) -> None:
        self.alias = store.alias
        self.deadline_ms = store.deadline_ms
        self._count = store.script(LUA.source("window"))
        self._reset = store.script(LUA.source("reset_window"))

    def count(
        self, span: WindowSpec, amount: int, *, limit: int, id_: str, op_id: bool = False
    ) -> WindowResult:
        """Add `amount` to the time window's count, unless the count would then exceed `limit`.

        An amount of 0 only reads the count. `id_` is the call's idempotency key. `op_id` is true if
        the user supplied that key, and Redis then keeps the result for the time in the OP_ID_TTL
        setting.
        """
        keys = _keys(span, id_)
        result_ttl_ms = conf.current().op_id_ttl_ms if op_id else RETRY_TTL_MS
        arguments = (result_ttl_ms, amount, limit, span.width_us, span.back, int(op_id))
        reply: bytes = retry_if_unknown(
            lambda deadline_ms: self._count(keys, arguments, deadline_ms=deadline_ms),
            deadline_ms=self.deadline_ms,
        )
        passed, counted, wait_us, signature = reply.split(b" ")
        return WindowResult(passed == b"1", int(counted), int(wait_us), signature.decode())

    def reset(self, span: WindowSpec, *, id_: str) -> None:
        """Delete the time window's counts. `id_` is the call's idempotency key."""
        keys = _keys(span, id_)
        retry_if_unknown(
            lambda deadline_ms: self._reset(keys, (RETRY_TTL_MS,), deadline_ms=deadline_ms),
            deadline_ms=self.deadline_ms,
        )


def _keys(span: WindowSpec, id_: str) -> tuple[str, str]:
    """Return the keys of a window's counts, and of the result of the call `id_`."""
    shard = shard_prefix(shard_of(span.name))
    # Windows with the same name but different lengths have different slots, so separate keys.
    name = f"{span.name}:{span.width_us}:{span.back}"
    return f"{shard}window:{name}", f"{shard}counted:{quote_name(name)} {id_}"
