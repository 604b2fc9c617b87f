"""With Sentinel, Concord finds the primary and follows a failover."""

import asyncio

import pytest
from pytest_django import Settings

from coordination import counter, lock
from coordination.connections.redis.aio import AsyncRedisConnection
from coordination.connections.redis.store import RedisStore
from coordination.exceptions import CoordinationError, StoreUnavailable
from tests.support.connections.own_redis import OwnRedis, own_redis
from tests.support.connections.redis_sentinel import (
    location,
    replica,
)
from tests.support.waiting import until

__all__ = ["location", "own_redis", "replica"]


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


def test_counters_and_locks_continue_on_the_promoted_replica(
    location: str, own_redis: OwnRedis, replica: OwnRedis, settings: Settings
) -> None:
    store = {"BACKEND": "redis", "LOCATION": location}
    settings.COORDINATION = {"NODE": "test", "STORES": {"redis": store}}
    assert counter("n").add() == 1
    with lock("l") as before, own_redis.client() as client:
        assert client.wait(1, 10_000) == 1
    own_redis.kill()
    until(lambda: counter("n").add() > 1, retry_on=CoordinationError)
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


def test_unknown_service_is_named_in_the_error(location: str) -> None:
    store = RedisStore("redis", location.replace("orders", "unknown"))
    with pytest.raises(StoreUnavailable, match="service 'unknown'"):
        store.call("PING")
    store.close()
