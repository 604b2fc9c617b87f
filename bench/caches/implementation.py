"""The description of a cache implementation under test, and the data that it caches."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

CALLS_PER_SAMPLE = 500
"""A local read is faster than reading the clock, so this many reads are timed together."""
KEY = "bench:product:4711"


def value() -> dict[str, Any]:
    """Return the cached value, a typical product row."""
    return {"id": 4711, "name": "a product", "price": 1999, "tags": ["new", "blue"], "left": 17}


@dataclass(frozen=True, slots=True, kw_only=True)
class CacheImplementation:
    """One operation of one cache implementation."""

    name: str
    make: Callable[[], Callable[[], Any]]
    """Opens the cache in the calling process and returns the operation."""
    each: int = 1
    """The number of calls that are timed together."""
    chunk_s: float = 0.04
