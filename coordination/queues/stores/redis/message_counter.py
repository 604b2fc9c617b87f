"""Counts the messages of a Redis queue for the auditor, in one script call."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from coordination.connections.redis.store import RedisStore
from coordination.queues.core.message_counts import QueueCounts
from coordination.queues.stores.protocol import IDS_MAX, QueueStore
from coordination.queues.stores.redis import codec
from coordination.queues.stores.redis.keys import RESULT_KEY_INDEX, keys_of
from coordination.queues.stores.redis.scripts import LUA

BLOCKS_MAX: Final = 40_000
"""The maximum number of blocks (groups of messages stored as one value) that the script counts one
by one. Counting this many takes about 30 ms.
"""


class RedisMessageCounter:
    """Counts the messages in each queue of a Redis store, with the script `count_messages.lua`."""

    def __init__(self, store: RedisStore, queues: QueueStore) -> None:
        self.alias = store.alias
        self._queues = queues
        self._store = store
        self._script = store.script(LUA.source("count_messages"))

    def names(self) -> list[str]:
        return self._queues.names()

    def count(self, queue: str) -> QueueCounts:
        return self._count(queue, BLOCKS_MAX)

    def count_short(self, _queues: Sequence[str], /) -> dict[str, QueueCounts]:
        """Count nothing: one script cannot read queues in different hash slots."""
        return {}

    def estimate(self, queue: str) -> QueueCounts:
        return self._count(queue, blocks_max=0)

    def _count(self, queue: str, blocks_max: int) -> QueueCounts:
        keys = keys_of(queue)
        script_keys = (
            *keys[:RESULT_KEY_INDEX],
            keys[RESULT_KEY_INDEX],
            *keys[RESULT_KEY_INDEX + 1 :],
        )
        reply = self._script(script_keys, (queue, "", "", blocks_max))
        return _decode_counts(reply, store=self.alias, queue=queue)

    def repair(self) -> list[str]:
        """Repair nothing: Redis has no triggers that a write could bypass."""
        return []

    def ids(self, queue: str) -> set[str] | None:
        keys = keys_of(queue)
        sizes = self._store.pipeline(
            [
                ("HLEN", keys[1]),
                ("LLEN", keys[RESULT_KEY_INDEX + 3]),
                ("HLEN", keys[RESULT_KEY_INDEX + 4]),
            ]
        )
        if sum(sizes) > IDS_MAX:
            return None
        single, ready, in_flight = self._store.pipeline(
            [
                ("HKEYS", keys[1]),
                ("LRANGE", keys[RESULT_KEY_INDEX + 3], 0, -1),
                ("HVALS", keys[RESULT_KEY_INDEX + 4]),
            ]
        )
        return {each.decode() for each in single} | _ids_in_blocks((*ready, *in_flight))


def _ids_in_blocks(replies: Sequence[bytes]) -> set[str]:
    heads = (head for reply in replies for head in reply.decode().split("\n"))
    return {id_.strip('"') for head in heads for id_ in head.split(" ", 3)[3].split(",") if id_}


def _decode_counts(reply: Sequence[Any], *, store: str, queue: str) -> QueueCounts:
    now, counted, single, placed, ready, in_flight, lines, fifo, held, flat = reply
    config = {
        key.decode(): value.decode() for key, value in zip(flat[::2], flat[1::2], strict=True)
    }
    reported = int(config.get("fifo", 0)), int(config.get("held", 0))
    exact = counted == b"1"
    blocks = fifo + held if exact else sum(reported)
    # A block head without its lines is lost, and lines without a head are never delivered.
    unmatched = abs(ready + in_flight - lines)
    return QueueCounts(
        store=store,
        queue=queue,
        at_us=int(now),
        totals=codec.decode_totals(config),
        held=single + blocks,
        deliverable=placed + blocks - unmatched,
        exact=exact,
        version=int(config.get("v", 0)),
    )
