"""A Redis that Sentinels watch: its primary is asked for, and followed when it dies."""

import asyncio
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import redis
from pytest_django import Settings

from config.servers.ports import free_port
from coordination import counter, lock
from coordination.connections.redis import RedisStore
from coordination.connections.redis_async import AsyncRedisConnection
from coordination.exceptions import CoordinationError, StoreUnavailable
from tests.integration.own_redis import OwnRedis, own_redis

__all__ = ["own_redis"]

WATCHING = """
port {port}
bind 127.0.0.1
sentinel monitor orders 127.0.0.1 {primary} 1
sentinel down-after-milliseconds orders 300
sentinel failover-timeout orders 2000
"""
FAILOVER_S = 20


@pytest.fixture
def replica(own_redis: OwnRedis, tmp_path: Path) -> Iterator[OwnRedis]:
    folder = tmp_path / "replica"
    folder.mkdir()
    with own_redis.client() as client:
        client.config_set("repl-diskless-sync-delay", 0)
        server = OwnRedis(folder, "--replicaof", "127.0.0.1", str(own_redis.port))
        try:
            client.set("there", 1)
            assert client.wait(1, 10_000) == 1
            yield server
        finally:
            server.kill()


@pytest.fixture
def location(own_redis: OwnRedis, replica: OwnRedis, tmp_path: Path) -> Iterator[str]:
    """Of two Sentinels, the first of which is dead."""
    port, dead = free_port(), free_port()
    settings = tmp_path / "sentinel.conf"
    settings.write_text(WATCHING.format(port=port, primary=own_redis.port))
    command = ["redis-server", str(settings), "--sentinel"]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        with redis.Redis(port=port, decode_responses=True) as client:
            _until(lambda: client.sentinel_master("orders")["num-slaves"] == 1)
        yield f"redis+sentinel://127.0.0.1:{dead},127.0.0.1:{port}/orders/0"
        process.kill()


def _until(met: Callable[[], bool]) -> None:
    end = time.monotonic() + FAILOVER_S
    while True:
        try:
            if met():
                return
        except (redis.RedisError, CoordinationError):
            assert time.monotonic() < end
        threading.Event().wait(0.05)


def test_store_finds_the_primary_by_the_sentinels_of_a_django_redis_cache(
    location: str, own_redis: OwnRedis, settings: Settings
) -> None:
    sentinels = [each.split(":") for each in location.split("/")[2].split(",")]
    options = {"CLIENT_CLASS": "django_redis.client.SentinelClient", "SENTINELS": sentinels}
    settings.CACHES = {"default": {"LOCATION": "redis://orders/1", "OPTIONS": options}}
    store = {"BACKEND": "redis", "USING": "default", "OPTIONS": {"DB": 2}}
    settings.COORDINATION = {"NODE": "test", "STORES": {"redis": store}}

    assert counter("n").add() == 1

    with own_redis.client() as client:
        assert list(client.info("keyspace")) == ["db0", "db2"]  # db0 is the fixture's


def test_when_the_primary_dies_everything_goes_on_with_the_replica(
    location: str, own_redis: OwnRedis, replica: OwnRedis, settings: Settings
) -> None:
    store = {"BACKEND": "redis", "LOCATION": location}
    settings.COORDINATION = {"NODE": "test", "STORES": {"redis": store}}
    assert counter("n").add() == 1
    with lock("l") as before, own_redis.client() as client:
        assert client.wait(1, 10_000) == 1
    own_redis.kill()
    _until(lambda: counter("n").add() > 1)
    with lock("l") as after:
        assert after.token > before.token
    with replica.client() as client:
        assert client.role()[0] == "master"


def test_a_dashboards_reader_finds_the_primary(location: str) -> None:
    store = RedisStore("redis", location)

    async def read() -> object:
        connection = AsyncRedisConnection("redis", location, location_of=store.location_of)
        try:
            return (await connection.call("ROLE"))[0]
        finally:
            await connection.aclose()

    assert asyncio.run(read()) == b"master"
    store.close()


def test_a_service_that_no_sentinel_knows_is_named(location: str) -> None:
    store = RedisStore("redis", location.replace("orders", "unknown"))
    with pytest.raises(StoreUnavailable, match="knows no 'unknown'"):
        store.call("PING")
    store.close()
