"""Fixtures that run each test on every cache backend, with its own key prefix."""

import uuid
from collections.abc import Iterator
from typing import Any

import pytest
from django.utils.module_loading import import_string

from coordination.caches.backends.coherent import CoherentCache
from tests.support.caches.backends import Make, entry, location

BACKENDS = ["WriteNotifyCache", "WriteBackCache", "WriteMigrateCache"]


@pytest.fixture(params=BACKENDS)
def backend(request: pytest.FixtureRequest) -> str:
    """The name of the backend class."""
    name: str = request.param
    return name


@pytest.fixture
def server_url(request: pytest.FixtureRequest) -> str:
    """The URL of the cache's Redis. `ON_BOTH_SERVERS` also runs a test on a cluster."""
    if getattr(request, "param", "standalone") == "cluster":
        url: str = request.getfixturevalue("redis_cluster").url
        return url
    return location()


@pytest.fixture
def make(backend: str, server_url: str) -> Iterator[Make]:
    """Create backend objects of this test's cache. Different options simulate another process."""
    prefix = f"test-{uuid.uuid4().hex[:12]}"
    made: list[CoherentCache] = []

    def new(
        *, options: dict[str, Any] | None = None, at: str | None = None, **params: Any
    ) -> CoherentCache:
        settings = entry(backend, **(options or {}))
        given = {"KEY_PREFIX": prefix, "OPTIONS": settings["OPTIONS"], **params}
        cache = import_string(settings["BACKEND"])(at or server_url, given)
        made.append(cache)
        return cache

    yield new
    for cache in made:
        cache.tiers.close()


@pytest.fixture
def cache(make: Make) -> CoherentCache:
    """A cache with default options."""
    return make()
