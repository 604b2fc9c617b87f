"""In a Redis Cluster, each command goes to the server that holds its key."""

import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import count
from pathlib import Path

import pytest
from celery import Celery

from config.servers.ports import free_port
from coordination import queue, registry
from coordination.connections.redis.cluster import ClusterRouter
from coordination.connections.redis.opener import RedisOpener
from coordination.connections.redis.pool import RedisPool
from coordination.connections.redis.single_server_client import RedisServer
from coordination.connections.redis.slots import NodeAddress
from coordination.connections.redis.store import RedisStore
from coordination.connections.redis.threaded import ThreadedRedis
from coordination.consensus.stores.redis.acceptor import RedisAcceptor
from coordination.counters.core.types import CounterChange, CounterOperation, CounterRules
from coordination.counters.stores.redis.store import RedisCounterStore
from coordination.counters.stores.redis.store import shard_of as counter_shard_of
from coordination.counters.stores.redis.store import shard_prefix as counter_shard_prefix
from coordination.exceptions import NotSupportedByStore, StoreUnavailable
from coordination.health.doctor import broker
from coordination.health.doctor import redis as redis_probe
from coordination.queues.stores.redis.keys import keys_of, shard_of
from coordination.queues.stores.redis.store import RedisQueues
from tests.support.connections.own_redis import OwnRedis
from tests.support.connections.redis_cluster import RedisCluster
from tests.support.waiting import until

pytestmark = pytest.mark.cases(newest="all", valkey=1)

KEYS = [f"key-{number}" for number in range(30)]


@pytest.fixture
def store(redis_cluster: RedisCluster) -> Iterator[RedisStore]:
    """Yield a new store, which has not detected the cluster yet."""
    made = RedisStore("redis", redis_cluster.url)
    yield made
    made.close()


@pytest.fixture
def name() -> str:
    """Return a key that no other test uses."""
    return f"key-of-{next(_numbers)}"


_numbers = count()


def id_of(server: OwnRedis) -> bytes:
    with server.client() as client:
        return client.execute_command("CLUSTER MYID").encode()


def test_each_command_of_a_batch_is_answered_by_the_server_of_its_key(store: RedisStore) -> None:
    writing = [("SET", key, key) for key in KEYS]
    reading = [("GET", key) for key in KEYS]

    for _ in range(2):  # the second time, the store has the slot map
        assert store.pipeline(writing) == [b"OK"] * len(KEYS)
        assert store.pipeline(reading) == [key.encode() for key in KEYS]


def test_script_runs_on_the_server_of_each_key(store: RedisStore) -> None:
    adding = store.script("return redis.call('INCRBY', KEYS[1], ARGV[1])")
    calls = [([f"{key}:n"], [5]) for key in KEYS]
    before = adding.many([(keys, [0]) for keys, _ in calls])
    assert adding.many(calls) == [number + 5 for number in before]


def test_keyless_command_goes_to_the_server_of_the_adjacent_key(
    store: RedisStore, redis_cluster: RedisCluster
) -> None:
    for key in KEYS:
        there = id_of(redis_cluster.server_of(key))
        assert store.call_at_key(key, "CLUSTER", "MYID") == there
        assert store.pipeline([("GET", key), ("CLUSTER", "MYID")])[1] == there


def test_scan_covers_every_primary(redis_cluster: RedisCluster) -> None:
    RedisStore("other", redis_cluster.url).pipeline([("SET", f"seen:{key}", 1) for key in KEYS])
    store = RedisStore("redis", redis_cluster.url)

    found = {key for page in store.keys("seen:*") for key in page}

    assert found == {f"seen:{key}".encode() for key in KEYS}
    assert len(store.call_all("PING")) == 3


def test_cluster_is_looked_for_on_a_numbered_database(own_redis: OwnRedis) -> None:
    """Only Valkey 9 has such clusters, so check that the server is asked, and only once."""
    store = RedisStore("redis", f"{own_redis.url[:-1]}1")
    assert not store.is_standalone

    store.call("PING")

    assert store.is_standalone
    store.close()


def test_publish_counts_its_subscriber(redis_cluster: RedisCluster) -> None:
    for key in KEYS:
        listener, publisher = (RedisStore("redis", redis_cluster.url) for _ in range(2))
        subscription = listener.subscribe(key)
        publisher.call("EXISTS", key)
        assert publisher.call("PUBLISH", key, "word") == 1
        assert subscription.message(5) == b"word"
        subscription.close()


def test_keys_are_found_during_a_slot_migration(
    store: RedisStore, redis_cluster: RedisCluster, name: str
) -> None:
    here, there = f"{{{name}}}:1", f"{{{name}}}:2"
    source = redis_cluster.server_of(name)
    to = next(each for each in redis_cluster.servers if each is not source)
    store.call("SET", here, "old")
    redis_cluster.start_migration(name, to)

    assert store.pipeline([("SET", there, "new"), ("GET", here)]) == [b"OK", b"old"]
    with to.client() as client:
        client.execute_command("ASKING")
        assert client.get(there) == "new"

    # No server can serve both keys until the migration ends.
    with pytest.raises(StoreUnavailable):
        store.call("MGET", here, there, deadline_ms=100)
    with ThreadPoolExecutor(1) as thread:
        waiting = thread.submit(store.call, "MGET", here, there, deadline_ms=10_000)
        redis_cluster.migrate_keys(name, source, to)
        redis_cluster.finish_migration(name, source, to)
        assert waiting.result() == [b"old", b"new"]


def test_op_id_is_not_applied_again_during_a_slot_migration(redis_cluster: RedisCluster) -> None:
    store = RedisStore("redis", redis_cluster.url)
    rules, prefix = CounterRules("moving"), counter_shard_prefix(counter_shard_of("moving"))
    cell = RedisCounterStore(store, node="test").cell(rules)
    change = CounterChange(CounterOperation.ADD, "five", 5, op_id=True)
    first = cell.change(change)
    source = redis_cluster.server_of(prefix)
    to = next(each for each in redis_cluster.servers if each is not source)
    redis_cluster.start_migration(prefix, to)
    with source.client() as client:
        client.migrate("127.0.0.1", to.port, f"{prefix}results:0", 0, 10_000)

    with pytest.raises(StoreUnavailable):
        cell.change(change)
    redis_cluster.migrate_keys(prefix, source, to)
    redis_cluster.finish_migration(prefix, source, to)

    assert (cell.change(change), cell.read()) == (first, (5, 1))
    store.close()


def test_removed_server_is_ignored_and_disconnected(
    redis_cluster: RedisCluster, tmp_path: Path
) -> None:
    removed = OwnRedis(tmp_path, "--cluster-enabled", "yes", "--cluster-port", str(free_port()))
    try:
        ends_at = time.monotonic() + 10
        opener = RedisOpener.of_url(redis_cluster.url)
        cluster = ClusterRouter(
            RedisServer("redis", RedisPool(redis_cluster.url, lambda: opener, connect_ms=1_000)),
            ends_at,
        )

        cluster.refresh(
            ends_at, preferred=cluster._server_at(NodeAddress("127.0.0.1", removed.port))
        )

        assert cluster.exchange([("SET", key, 1) for key in KEYS], ends_at) == [b"OK"] * len(KEYS)
        with removed.client() as client:
            until(lambda: len(client.client_list()) == 1, "we have left it")
    finally:
        removed.kill()


async def test_feed_reads_a_stream_on_any_server(
    store: RedisStore, redis_cluster: RedisCluster
) -> None:
    streams = {redis_cluster.server_of(key): key for key in map("stream-{}".format, range(30))}
    connection = ThreadedRedis(store)

    assert len(streams) == 3
    for key in streams.values():
        store.call("XADD", key, "1-0", "body", "x")
        reply = await connection.call("XREAD", "BLOCK", 10, "STREAMS", key, "0", block_ms=10)
        assert reply[0][0].endswith(key.encode())
    await connection.aclose()


@pytest.mark.parametrize(
    ("act", "pattern"),
    [
        (lambda url: RedisStore("redis", url).call("MGET", "foo", "bar"), "several of its servers"),
        (lambda url: RedisStore("redis", f"{url[:-1]}1").call("PING"), "LOCATION with /0"),
    ],
    ids=["keys of several slots", "another database"],
)
def test_unsupported_operation_names_the_cluster_rule(
    redis_cluster: RedisCluster, act: Callable[[str], object], pattern: str
) -> None:
    with pytest.raises(NotSupportedByStore, match=pattern):
        act(redis_cluster.url)


def test_unreachable_dead_letter_queue_is_rejected_before_publishing(
    clustered: str,
) -> None:
    far = next(f"far-{number}" for number in count() if shard_of(f"far-{number}") != shard_of("q"))

    with pytest.raises(NotSupportedByStore, match=r"Only 'q' and 'q\.dlq'"):
        queue("q", dead_letter=far, using=clustered).publish("body")

    near = queue("q", using=clustered)
    near.publish("body")
    with pytest.raises(NotSupportedByStore, match=f"from queue 'q' to '{far}'"):
        near.move(far)
    assert near.stats().ready == 1


def test_message_wakes_one_waiter(clustered: str) -> None:
    store = registry.redis_store(clustered)
    for name in (f"waited-{number}" for number in range(6)):  # in several slots
        of_three = [RedisQueues(store, node="test") for _ in range(3)]  # as three processes
        declared = of_three[0].declare(name, {})
        with ExitStack() as stack:
            for number, each in enumerate(of_three):
                wakeup = stack.enter_context(each.wakeup(declared, str(number)))
                each.reserve(
                    declared, op=str(number), count=1, waiter_ttl_ms=60_000, result_ttl_ms=1_000
                )
                assert wakeup.wait(10), "it listens now"

            queue(name, using=clustered).publish("body")

            assert store.call("ZCARD", keys_of(name)[9]) == 2


def test_doctor_probes_every_primary(redis_cluster: RedisCluster, clustered: str) -> None:
    try:
        for server in redis_cluster.servers:
            redis_cluster.client(server).config_set("maxmemory", "30mb")
        probe = redis_probe.probe(clustered)
    finally:
        for server in redis_cluster.servers:
            redis_cluster.client(server).config_set("maxmemory", 0)

    assert ", a cluster of 3, noeviction" in probe.detail
    messages = [each.msg for each in probe.messages if each.id == "concord.W155"]
    ports = {server.port for server in redis_cluster.servers}
    assert {port for port in ports for one in messages if f":{port}/" in one} == ports


def test_e134_broker_is_a_cluster(redis_cluster: RedisCluster) -> None:
    probe = broker.probe(Celery("shop", broker=redis_cluster.url, set_as_current=False))
    assert [message.id for message in probe.messages] == ["concord.E134"]


def test_cluster_cannot_be_an_acceptor(store: RedisStore) -> None:
    assert RedisAcceptor(store).read_info(deadline_ms=2_000).error == "it is in cluster mode"
