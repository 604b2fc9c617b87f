"""Nodes of one write-migrate cache, all in this process."""

import os
import uuid
from collections.abc import Callable, Iterator

import pytest

from coordination.caches.backends.write_migrate import WriteMigrateCache
from tests.support.waiting import until

Node = Callable[..., WriteMigrateCache]


@pytest.fixture
def location() -> str:
    return f"{os.environ['REDIS_URL'].rsplit('/', 1)[0]}/2"


@pytest.fixture
def node(location: str) -> Iterator[Node]:
    """Create another node of this test's cache, ready to own keys."""
    prefix, made = f"test-{uuid.uuid4().hex[:12]}", list[WriteMigrateCache]()

    def new(*, location: str = location, **options: object) -> WriteMigrateCache:
        # Different options give it separate tiers, like another process.
        given = {"L1": {"MAX_ENTRIES": 1000 + len(made)}, **options}
        cache = WriteMigrateCache(location, {"KEY_PREFIX": prefix, "OPTIONS": given})
        made.append(cache)
        cache.get("nothing")
        cache.set("something", 1)
        until(lambda: cache.tiers.ownership.until > 0, "it can own keys")
        return cache

    yield new
    for cache in made:
        cache.tiers.close()


def name_of(cache: WriteMigrateCache, key: str) -> bytes:
    return str(cache.make_key(key)).encode()


def newest(cache: WriteMigrateCache, key: str) -> object:
    """Return the value with a linearizable read."""
    with cache.reading("linearizable"):
        return cache.get(key)
