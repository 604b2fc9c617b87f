"""The Redis keys of queues. A queue shares its hash slot with its ".dlq" dead-letter queue."""

import zlib
from functools import lru_cache

from coordination.queues.core.declarations import DEAD_LETTER_SUFFIX

SHARDS = 16
_QUEUE_KEY_KINDS = (
    "config",
    "messages",
    "ready",
    "delayed",
    "inflight",
    "taken",
    "grouped",
    "busy",
    "expiring",
    "waiters",
)

RESULT_KEY_INDEX = len(_QUEUE_KEY_KINDS)
"""The index, in the result of `keys_of`, of the key that saves a call's result for retries."""


def shard_of(name: str) -> int:
    """Return the number of the key group (shard) that holds a queue, from a hash of its name.

    The keys of a shard share one Redis Cluster hash tag. A ".dlq" dead-letter queue is in the same
    shard as its source queue.
    """
    # CRC-32 only spreads names over shards and has no security role.
    return zlib.crc32(name.removesuffix(DEAD_LETTER_SUFFIX).encode()) % SHARDS


def shard_prefix(number: int) -> str:
    """Return the Redis key prefix, with its Cluster hash tag, of the key group (shard) `number`."""
    return f"concord:{{queue-{number}}}:"


def names_key(number: int) -> str:
    """Return the key of the Redis set that lists the queues in the key group (shard) `number`."""
    return f"{shard_prefix(number)}names"


def events_key(number: int) -> str:
    """Return the key of the Redis stream for the events of the key group (shard) `number`."""
    return f"{shard_prefix(number)}events"


def dedup_key(name: str, dedup: str) -> str:
    """Return the Redis key that detects duplicate messages with the deduplication id `dedup`.

    The key holds the id of the first such message in the queue `name`.
    """
    return f"{shard_prefix(shard_of(name))}dedup:{len(name)}:{name}:{dedup}"


def key_of(name: str, kind: str) -> str:
    """Return one of a queue's Redis keys, such as "messages" or "permits"."""
    return f"{shard_prefix(shard_of(name))}{kind}:{name}"


@lru_cache(maxsize=4096)
def keys_of(name: str) -> tuple[str, ...]:
    """Return a queue's Redis keys, in the order that the Lua scripts (`prelude.lua`) expect.

    The item at `RESULT_KEY_INDEX` is only a prefix. The caller appends the op id (idempotency key)
    to get the key that saves the call's result for retries.
    """
    number = shard_of(name)
    prefix = shard_prefix(number)
    own = tuple(f"{prefix}{kind}:{name}" for kind in _QUEUE_KEY_KINDS)
    shared = (f"{prefix}answer:{len(name)}:{name}:", events_key(number), names_key(number))
    return (*own, *shared, *(f"{prefix}{kind}:{name}" for kind in ("fifo", "held", "blocks")))
