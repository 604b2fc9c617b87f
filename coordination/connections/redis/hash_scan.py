"""Scans Redis hashes by key pattern. This visits every key, so it is meant for operator tools."""

from collections.abc import Iterator
from typing import Any

from coordination.connections.redis.store import RedisStore


def scan_hashes(store: RedisStore, pattern: str) -> Iterator[tuple[str, list[tuple[bytes, bytes]]]]:
    """Yield each matching key with its (field, value) pairs. Raises StoreUnavailable."""
    seen: set[bytes] = set()
    for page in store.keys(pattern):
        for key in page:
            if key not in seen:
                seen.add(key)
                yield key.decode(), field_pairs(store.call("HGETALL", key))


def field_pairs(flat: list[Any]) -> list[tuple[bytes, bytes]]:
    """Turn a reply of alternating fields and values into (field, value) pairs."""
    return list(zip(flat[::2], flat[1::2], strict=True))
