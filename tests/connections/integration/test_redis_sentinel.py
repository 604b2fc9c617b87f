"""With Sentinel, Concord finds the primary and follows a failover."""

import asyncio

import pytest
import redis
from pytest_django import Settings

from coordination import counter, lock, registry
from coordination.connections.redis.sentinel import watcher
from coordination.connections.redis.store import RedisStore
from coordination.exceptions import CoordinationError, OutcomeUnknown, StoreUnavailable
from tests.support.connections.own_redis import OwnRedis
from tests.support.runtime.forked_child import fork, succeeded
from tests.support.waiting import until

pytestmark = pytest.mark.cases(valkey=1)


def test_store_finds_the_primary_by_the_sentinels_of_a_django_redis_cache(
    location: str, own_redis: OwnRedis, settings: Settings
) -> None:
    sentinels = [each.split(":") for each in location.split("/")[2].split(",")]
    options = {"CLIENT_CLASS": "django_redis.client.SentinelClient", "SENTINELS": sentinels}
    settings.CACHES = {"default": {"LOCATION": "redis://orders/1", "OPTIONS": options}}
    store = {"BACKEND": "redis", "USING": "default", "OPTIONS": {"DB": 2}}
    settings.COORDINATION = {"NODE": "test", "STORES": {"redis": store}, "DEFAULT": "redis"}

    assert counter("n").add() == 1

    with own_redis.client() as client:
        assert list(client.info("keyspace")) == ["db0", "db2"]  # db0 is the fixture's


def test_counters_and_locks_continue_on_the_promoted_replica(
    location: str, own_redis: OwnRedis, replica: OwnRedis, settings: Settings
) -> None:
    store = {"BACKEND": "redis", "LOCATION": location}
    settings.COORDINATION = {"NODE": "test", "STORES": {"redis": store}, "DEFAULT": "redis"}
    assert counter("n").add() == 1
    with lock("l") as before, own_redis.client() as client:
        assert client.wait(1, 10_000) == 1
    own_redis.kill()
    until(lambda: counter("n").add() > 1, retry_on=CoordinationError)
    with lock("l") as after:
        assert after.token > before.token
    with replica.client() as client:
        assert client.role()[0] == "master"


def test_unknown_service_is_named_in_the_error(location: str) -> None:
    store = RedisStore("redis", location.replace("orders", "unknown"))
    with pytest.raises(StoreUnavailable, match="service 'unknown'"):
        store.call("PING")
    store.close()


@pytest.mark.parametrize("account", ["+@all", "-subscribe"])
def test_every_connection_leaves_the_former_primary_when_sentinel_announces_a_switch(
    location: str, replica: OwnRedis, settings: Settings, monkeypatch: pytest.MonkeyPatch, account
) -> None:
    monkeypatch.setattr(watcher, "CHECK_S", 60)
    settings.COORDINATION = {"NODE": "test", "STORES": {"redis": location}, "DEFAULT": "redis"}
    sentinel = redis.Redis(port=int(location.split("/")[2].rpartition(":")[2]))
    sentinel.execute_command("ACL", "SETUSER", "default", account)
    for option in ("down-after-milliseconds", "failover-timeout"):
        sentinel.sentinel_set("orders", option, 60_000)
    store = registry.redis_store("redis")
    subscription = store.subscribe("news")

    def port_in_use() -> int:
        return int(store.call("CONFIG", "GET", "port")[1])

    def follows() -> bool:
        until(lambda: port_in_use() == replica.port, retry_on=CoordinationError)
        return True

    former_port = port_in_use()
    child = fork(follows)

    async def block_during_failover() -> object:
        connection = registry.aconnection("redis")
        await connection.call("PING")
        waiters = asyncio.gather(
            connection.call("BLPOP", "nothing", 20, block_ms=20_000),
            asyncio.to_thread(store.blocking, "BLPOP", "nothing", 20, block_ms=20_000),
            return_exceptions=True,
        )
        await asyncio.to_thread(until, lambda: b"blocked_clients:2" in store.call("INFO"))
        until(lambda: sentinel.sentinel_failover("orders"), retry_on=redis.RedisError)
        assert [type(each) for each in await waiters] == [OutcomeUnknown, OutcomeUnknown]
        reply = await connection.call("CONFIG", "GET", "port")
        await connection.aclose()
        return int(reply[1])

    assert asyncio.run(block_during_failover()) == port_in_use() == replica.port
    assert subscription.message(20) is None
    assert subscription.is_disconnected
    assert succeeded(child)
    # The former primary has not been demoted yet, so it was not the one to end the connections.
    with redis.Redis(port=former_port) as former:
        assert former.role()[0] == b"master"
    subscription.close()
    sentinel.close()
