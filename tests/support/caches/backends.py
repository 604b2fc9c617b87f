"""Settings and helpers for tests that run on every cache backend."""

import os
from collections.abc import Callable
from typing import Any

import pytest

from coordination.caches.backends.coherent import CoherentCache
from coordination.caches.core.types import NEVER

#: The options with which each backend behaves like an ordinary cache.
OPTIONS: dict[str, dict[str, Any]] = {
    "WriteBackCache": {"SOURCE": "tests.support.shop.sources.Sink", "DURABILITY": "memory"}
}
Make = Callable[..., CoherentCache]


def location() -> str:
    """Return the URL of the Redis database reserved for cache tests."""
    return f"{os.environ['REDIS_URL'].rsplit('/', 1)[0]}/2"


def entry(backend: str, **options: Any) -> dict[str, Any]:
    """Return an entry of `CACHES` with these options."""
    return {
        "BACKEND": f"coordination.caches.{backend}",
        "LOCATION": location(),
        "OPTIONS": OPTIONS.get(backend, {}) | options,
    }


def is_copied(cache: CoherentCache, key: str) -> bool:
    """Return whether this process has a readable copy and has received its change notification."""
    cache.get(key)
    near = cache.tiers.near
    held = near.copies.get(cache.name_of(key))
    return held is not None and near.fresh_at > NEVER and near.numbers[held.shard] >= held.number


ON_BOTH_SERVERS = pytest.mark.parametrize("server_url", ["standalone", "cluster"], indirect=True)
"""Runs a test on a standalone Redis and on a Redis Cluster."""
