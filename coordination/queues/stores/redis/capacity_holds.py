"""Reserves capacity in Redis queues for the messages of prepared transactions ("holds").

Each operation is one Lua script. `lua/holds/hold.lua` documents the keys.
"""

from collections.abc import Callable, Sequence
from typing import Any

from coordination import conf
from coordination.connections.redis.hash_scan import scan_hashes
from coordination.connections.redis.server_clock import deadline_us, expire_key
from coordination.connections.redis.store import RedisStore
from coordination.kernel.capacity_holds import ActiveHold, HoldState
from coordination.queues.core.types import Declaration, OutgoingMessage
from coordination.queues.stores.redis import codec
from coordination.queues.stores.redis.keys import (
    RESULT_KEY_INDEX,
    dedup_key,
    keys_of,
    shard_of,
    shard_prefix,
)
from coordination.queues.stores.redis.scripts import LUA
from coordination.queues.stores.redis.store import RedisQueues
from coordination.queues.stores.result_codes import hold_rejected
from coordination.runtime.retry import retry_if_unknown


class RedisQueueHolds:
    """Reserves queue capacity in one Redis store for prepared transactions. `QueueHolds` documents
    the operations.
    """

    def __init__(self, queues: RedisQueues, store: RedisStore, *, node: str) -> None:
        self._queues = queues
        self._store = store
        self._node = node
        names = ("hold", "apply", "cancel")
        self._scripts = {name: store.script(LUA.source(f"holds/{name}")) for name in names}

    def hold(
        self,
        queue: Declaration,
        batch: Sequence[OutgoingMessage],
        *,
        branch: str,
        remaining_ms: Callable[[], int],
    ) -> HoldState:
        """Reserve queue capacity for `batch`, unless the transaction's deadline has passed on the
        Redis server's clock.
        """
        until_us = deadline_us(self._store, remaining_ms, of=keys_of(queue.name)[0])
        max_length = "" if queue.max_length is None else queue.max_length
        result = self._call("hold", queue, branch, len(batch), max_length, until_us)
        if result == "undeclared":
            # The store was flushed and has lost the declaration.
            self._queues.save_declaration(queue)
            result = self._call("hold", queue, branch, len(batch), max_length, until_us)
        if result in ("full", "paused"):
            raise hold_rejected(result, queue, store=self._queues.alias)
        return HoldState(result)

    def apply(
        self, queue: Declaration, batch: Sequence[OutgoingMessage], *, branch: str
    ) -> HoldState:
        args: list[Any] = [conf.current().queues.dedup_window_ms]
        for each in batch:
            args += codec.encode_full(each)
        dedup_keys = [dedup_key(queue.name, each.dedup) for each in batch if each.dedup]
        return HoldState(self._call("apply", queue, branch, *args, extra_keys=dedup_keys))

    def cancel(
        self, queue: Declaration, batch: Sequence[OutgoingMessage], *, branch: str
    ) -> HoldState:
        return HoldState(self._call("cancel", queue, branch, conf.current().op_id_ttl_ms))

    def forget(self, queue: Declaration, *, branch: str) -> None:
        """Set a TTL on the key that records whether a transaction branch committed or aborted.

        The key is not deleted at once, so that a delayed `hold` (prepare) call still sees that the
        branch has finished.
        """
        finished_key = _hold_keys(queue.name, branch)[1]
        expire_key(self._store, finished_key, conf.current().op_id_ttl_ms)

    def kept(self) -> list[ActiveHold]:
        return [
            ActiveHold(key.partition("}:holds:")[2], branch.decode(), int(count))
            for key, fields in scan_hashes(self._store, "concord:{queue-*}:holds:*")
            for branch, count in fields
        ]

    def _call(
        self, name: str, queue: Declaration, branch: str, *args: Any, extra_keys: Sequence[str] = ()
    ) -> str:
        keys = keys_of(queue.name)
        all_keys = (
            *keys[:RESULT_KEY_INDEX],
            keys[RESULT_KEY_INDEX] + branch,
            *keys[RESULT_KEY_INDEX + 1 :],
            *_hold_keys(queue.name, branch),
            *extra_keys,
        )
        argv = (queue.name, self._node, branch, *args)
        reply: bytes = retry_if_unknown(
            lambda deadline_ms: self._scripts[name](all_keys, argv, deadline_ms=deadline_ms),
            deadline_ms=self._queues.deadline_ms,
        )
        return reply.decode()


def _hold_keys(name: str, branch: str) -> tuple[str, str]:
    prefix = shard_prefix(shard_of(name))
    return f"{prefix}holds:{name}", f"{prefix}ended:{len(name)}:{name}:{branch}"
