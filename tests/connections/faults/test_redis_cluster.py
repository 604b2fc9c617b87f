"""Locks and counters survive failed and frozen cluster servers, and slot migrations."""

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from threading import Event

import pytest
from pytest_django import Settings

from coordination import counter, lock, registry
from coordination.counters.stores.redis import store as counters
from coordination.exceptions import OutcomeUnknown, StoreUnavailable
from coordination.locks.stores.redis import store as locks
from tests.support.connections.own_redis import OwnRedis
from tests.support.connections.redis_cluster import RedisCluster
from tests.support.deadlines import within
from tests.support.waiting import until

DEADLINE_S = 1.0


@pytest.fixture(scope="module")
def replicated(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RedisCluster]:
    """Start three primaries with one replica each. A replica takes over after half a second."""
    folder = tmp_path_factory.mktemp("replicated")
    with RedisCluster(folder, replicated=True, node_timeout_ms=500) as cluster:
        yield cluster


@pytest.fixture(autouse=True)
def only_store(replicated: RedisCluster, settings: Settings) -> None:
    use_store(replicated.url, settings)


def use_store(url: str, settings: Settings) -> None:
    """Make the cluster the project's only store, reached through this server."""
    entry = {"BACKEND": "redis", "LOCATION": url, "OPTIONS": {"DEADLINE": DEADLINE_S}}
    settings.COORDINATION = {"NODE": "test", "STORES": {"redis": entry}, "DEFAULT": "redis"}


@pytest.fixture
def victim(replicated: RedisCluster) -> Iterator[OwnRedis]:
    """Return a primary that the test may kill or freeze. Afterwards it rejoins as a replica."""
    found = replicated.server_of(counter_key("stock"))
    yield found
    replicated.heal(found)


def counter_key(name: str) -> str:
    return f"{counters.shard_prefix(counters.shard_of(name))}value:{name}"


def lock_key(name: str) -> str:
    return f"{locks.shard_prefix(locks.shard_of(name))}events"


def name_on(cluster: RedisCluster, server: OwnRedis, key: Callable[[str], str]) -> str:
    """Return a name whose keys are on this server."""
    names = (f"name-{number}" for number in count())
    return next(name for name in names if cluster.server_of(key(name)) is server)


def replicate(key: str) -> None:
    """Wait until the replica has every write of the server that holds this key."""
    marker = f"{key}:mark"
    assert registry.redis_store("redis").pipeline([("SET", marker, 1), ("WAIT", 1, 5000)])[1] == 1


def succeeds(act: Callable[[], object]) -> bool:
    """Return whether the call succeeds."""
    try:
        act()
    except StoreUnavailable, OutcomeUnknown:
        return False
    return True


def test_replica_takes_over_locks_and_counters(
    replicated: RedisCluster, victim: OwnRedis, settings: Settings
) -> None:
    """Failover works even for a process that has only ever connected to the failed server."""
    use_store(victim.url, settings)
    there = lock(name_on(replicated, victim, lock_key), ttl=30)
    other = next(each for each in replicated.servers[:3] if each is not victim)
    elsewhere = counter(name_on(replicated, other, counter_key))
    stock, grant = counter("stock"), there.acquire()
    assert grant is not None
    before = stock.add(5)
    replicate(counter_key("stock"))

    victim.kill()

    assert elsewhere.add() == 1, "this counter is on another server"
    until(lambda: succeeds(stock.add), "the replica serves")
    assert stock.get() == before + 1
    assert lock(there.name).acquire(wait=0) is None
    grant.release()
    later = lock(there.name).acquire(wait=0)
    assert later is not None
    assert later.token > grant.token


@pytest.mark.alone
def test_frozen_server_does_not_block_the_others(
    replicated: RedisCluster, victim: OwnRedis
) -> None:
    stock = counter("stock")
    before = stock.add()
    replicate(counter_key("stock"))
    store = registry.redis_store("redis")
    adding = store.script("return redis.call('INCR', KEYS[1])")
    keys = [counter_key("stock") + ":n", *(f"of-{number}" for number in range(30))]
    there = [replicated.server_of(key) is victim for key in keys]
    calls = [([key], []) for key in keys]
    assert set(adding.many(calls)) == {1}

    victim.freeze()
    with within(DEADLINE_S, slack_s=DEADLINE_S):
        replies = adding.many(calls)
    assert [isinstance(reply, OutcomeUnknown) for reply in replies] == there
    assert {reply for reply, hung in zip(replies, there, strict=True) if not hung} == {2}
    until(lambda: succeeds(stock.get), "the replica serves")
    assert stock.add() == before + 1


def test_nothing_is_lost_or_counted_twice_while_slots_move(replicated: RedisCluster) -> None:
    stock, guarded, stop = counter("moved"), lock("moved", ttl=30, wait=5), Event()
    tokens: list[int] = []

    def add() -> int:
        added = 0
        while not stop.is_set():
            stock.add()
            added += 1
        return added

    def hold() -> None:
        while not stop.is_set():
            with guarded as grant:
                tokens.append(grant.token)

    with ThreadPoolExecutor(4) as pool:
        adding = [pool.submit(add) for _ in range(2)]
        holding = pool.submit(hold)
        try:
            for key in (counter_key("moved"), lock_key("moved")) * 2:
                home = replicated.server_of(key)
                replicated.move(key, next(_other_primaries(replicated, home)))
        finally:
            stop.set()
        added = sum(each.result() for each in adding)
        holding.result()

    assert stock.get() == added
    assert tokens == sorted(set(tokens))


def _other_primaries(cluster: RedisCluster, home: OwnRedis) -> Iterator[OwnRedis]:
    """Yield the primaries other than `home`."""
    for server in cluster.servers:
        with server.client() as client:
            if server is not home and client.info("replication")["role"] == "master":
                yield server
