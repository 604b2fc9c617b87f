"""Behaviour after a Redis failover, when the address leads to a new primary."""

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from django.conf import settings as django_settings
from pytest_django import Settings

from coordination import counter, lock, queue
from coordination.connections.redis.store import RedisStore
from coordination.exceptions import OutcomeUnknown, StoreUnavailable
from tests.support.connections.losing_proxy import LosingProxy
from tests.support.connections.own_redis import OwnRedis
from tests.support.deadlines import GENEROUS_S, short_deadline

pytestmark = pytest.mark.cases(valkey=1)


@pytest.fixture
def other_redis(tmp_path: Path) -> Iterator[OwnRedis]:
    folder = tmp_path / "other"
    folder.mkdir()
    server = OwnRedis(folder)
    yield server
    server.kill()


@pytest.fixture
def address(own_redis: OwnRedis) -> Iterator[LosingProxy]:
    with LosingProxy(own_redis.port) as proxy:
        yield proxy


def fail_over(address: LosingProxy, before: OwnRedis, after: OwnRedis) -> None:
    """Fail over without closing any connection, as managed services do."""
    with after.client() as client:
        client.replicaof("no", "one")
    address.lead_to(after.port)
    with before.client() as client:
        client.replicaof("127.0.0.1", after.port)


def test_after_a_failover_connections_lead_to_the_new_primary(
    address: LosingProxy, own_redis: OwnRedis, other_redis: OwnRedis
) -> None:
    store = RedisStore("redis", address.url)
    assert store.call("INCR", "n") == 1
    fail_over(address, own_redis, other_redis)
    assert store.call("INCR", "n") == 1
    store.close()


def test_replica_rejects_a_write_without_applying_it(
    address: LosingProxy, own_redis: OwnRedis, other_redis: OwnRedis
) -> None:
    store = RedisStore("redis", address.url)
    store.call("INCR", "n")
    with own_redis.client() as client:
        client.replicaof("127.0.0.1", other_redis.port)
    with pytest.raises(StoreUnavailable, match="READONLY"):
        store.call("INCR", "n")
    fail_over(address, own_redis, other_redis)
    assert store.call("INCR", "m") == 1
    store.close()


def test_one_timeout_drops_all_idle_connections(
    address: LosingProxy, own_redis: OwnRedis, other_redis: OwnRedis
) -> None:
    store = RedisStore("redis", address.url, options={"deadline_ms": GENEROUS_S * 1000})
    wait = ("BLPOP", "nothing", 0.1)
    with ThreadPoolExecutor(4) as threads:  # each leaves an idle connection in the pool
        list(threads.map(lambda _: store.blocking(*wait, block_ms=100), range(4)))
    own_redis.freeze()
    address.lead_to(other_redis.port)
    with short_deadline(store), pytest.raises(OutcomeUnknown):
        store.call("INCR", "n")
    assert [store.call("INCR", "n") for _ in range(4)] == [1, 2, 3, 4]
    own_redis.thaw()
    store.close()


def test_primitives_work_after_a_failover(
    address: LosingProxy, own_redis: OwnRedis, other_redis: OwnRedis, settings: Settings
) -> None:
    store = {"BACKEND": "redis", "LOCATION": address.url}
    settings.COORDINATION = django_settings.COORDINATION | {"STORES": {"redis": store}}
    operations: list[Callable[[], object]] = [
        counter("n").add,
        lambda: queue("q").publish("x"),
        lambda: lock("l", ttl=1).acquire(wait=0),
    ]
    for operation in operations:
        operation()
        fail_over(address, own_redis, other_redis)
        operation()
        own_redis, other_redis = other_redis, own_redis
    counter("n").add()
    fail_over(address, own_redis, other_redis)
    assert all(isinstance(each, int) for each in counter("n").add_many([1, 1]))
