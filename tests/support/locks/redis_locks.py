"""A private Redis as the lock store, and its events."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from pytest_django import Settings

from coordination.locks.core.events import LockEvent, parse_packed
from tests.support.connections.own_redis import OwnRedis, as_only_store


@pytest.fixture
def own(own_redis: OwnRedis, settings: Settings) -> OwnRedis:
    """Use a private Redis as the lock store."""
    return as_only_store(own_redis, settings)


@pytest.fixture
def durable(tmp_path: Path, settings: Settings) -> Iterator[OwnRedis]:
    """Use a private Redis that syncs every write to disk as the lock store."""
    server = OwnRedis(tmp_path, "--appendonly", "yes", "--appendfsync", "always")
    as_only_store(server, settings)
    try:
        yield server
    finally:
        server.kill()


def events(own: OwnRedis) -> list[tuple[int, LockEvent]]:
    """Return the events of the only shard in use, each with its stream id."""
    (stream,) = own.client().keys("*:events")
    found = [(int(id_.split("-")[0]), text["e"]) for id_, text in own.client().xrange(stream)]
    return [(stamp, parse_packed(packed, stamp=stamp)) for stamp, packed in found]
