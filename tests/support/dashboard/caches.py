"""Factories for the cache records that the auditor would write."""

import math
from datetime import UTC, datetime
from typing import Any

from coordination.caches.observe.records import CacheBucket, CacheRecord
from dashboard.caches.rows import BUCKET_MS
from tests.support.dashboard.queues import ago, now
from tests.support.dashboard.users import make_user


def cache_operator(name: str = "cleo") -> Any:
    """Create a user who may act on caches."""
    rights = (
        "acknowledge_violation",
        "invalidate_cache",
        "flush_cache",
        "migrate_cache_key",
        "view_cacherecord",
    )
    return make_user(name, "view_transactionrecord", *rights, is_staff=True)


def record(key: str, *, policy: str = "write-notify", **fields: Any) -> CacheRecord:
    """Create the record of a cache that two processes have just read."""
    values: dict[str, Any] = {
        "key": key,
        "name": key,
        "policy": policy,
        "address": "redis://127.0.0.1:6379/2",
        "max_staleness_ms": 250,
        "seen_at": now(),
        "heard_at": now(),
        "hits": 90_000,
        "processes": dict([process("web-1:4711"), process("web-2:4712", hits=21_400)]),
    }
    return CacheRecord.objects.create(**values | fields)


def process(name: str, **fields: Any) -> tuple[str, dict[str, Any]]:
    """Return the name and the last report of a process."""
    said = {
        "number": 40,
        "at_us": int(now().timestamp() * 1e6),
        "hits": 68_600,
        "fetched": 1_204,
        "absent": 31,
        "copies": 412,
        "bytes": 190_000,
        "gaps": 0,
        "heard": 5_300,
        "compared": 1_280,
        "stale": 3,
        "above": 0,
        "stale_us": 410,
        "error_us": 80,
        "bound_us": 131_000,
        "lag_us": 900,
        "witnesses": [],
    }
    return name, said | fields


def figures(
    row: CacheRecord,
    *,
    hits: int = 4_000,
    fetched: int = 60,
    stale_us: int = 600,
    bound_us: int = 130_000,
    buckets: int = 31,
) -> None:
    """Create slightly varying statistics for the last few minutes."""
    end_ms = int(now().timestamp() * 1000) // BUCKET_MS * BUCKET_MS

    def wave(value: int, i: int, phase: float = 0) -> int:
        return round(value * (0.85 + 0.1 * math.sin(i * 0.9 + phase) + 0.05 * math.sin(i * 2.3)))

    CacheBucket.objects.bulk_create(
        CacheBucket(
            key=row.key,
            start=datetime.fromtimestamp((end_ms - i * BUCKET_MS) / 1000, UTC),
            hits=wave(hits, i),
            fetched=wave(fetched, i, 2),
            absent=wave(fetched, i, 2) // 8,
            stale_us=wave(stale_us, i, 1),
            error_us=80,
            bound_us=wave(bound_us, i, 3),
            lag_us=wave(1_800, i),
        )
        for i in range(buckets)
    )


__all__ = ["ago", "cache_operator", "figures", "now", "process", "record"]
