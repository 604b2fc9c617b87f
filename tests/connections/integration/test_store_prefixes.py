"""A store with a PREFIX holds and sends nothing outside it, and sees no neighbour's data."""

import asyncio
import secrets
from concurrent.futures import ThreadPoolExecutor

import amqp
import pytest
from django.core.management import call_command

import coordination as concord
from coordination import registry
from coordination.alerts.outages import copies
from coordination.base.celery_api.replays import RedisReplayRecord
from coordination.base.observer.feed import stream_key
from coordination.connections.rabbitmq.address import address_of
from coordination.connections.zookeeper.requests import GetChildren
from coordination.consensus.api import register
from coordination.fencing.stores.redis.store import PREFIXES
from coordination.health.doctor import redis as redis_probe
from coordination.health.probes import store_pings
from coordination.membership import Membership
from coordination.models import LossReport, Violation
from coordination.security.redis_scan import scan_keys
from coordination.testing.isolation import isolated_servers
from coordination.workers.heartbeats.neighbours import announce, neighbours_of
from tests.support.connections.own_redis import OwnRedis
from tests.support.databases import ALIASES
from tests.support.deadlines import GENEROUS_S
from tests.support.queues.consumption import one
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


def store(location, prefix, backend="redis"):
    options = {"DEADLINE": GENEROUS_S}
    return {"BACKEND": backend, "LOCATION": location, "PREFIX": prefix, "OPTIONS": options}


def observe():
    call_command("concord", "observe", "--once")


def losses():
    return {each.kind for model in (LossReport, Violation) for each in model.objects.all()}


def use_locks_and_counters():
    """Use what Redis and ZooKeeper both offer, and expect to be the first."""
    with ThreadPoolExecutor(1) as pool:
        with concord.lock("l"):
            waiter = pool.submit(lambda: concord.lock("l", wait=60).acquire().release())
            until(lambda: concord.lock("l").info().waiters)
        waiter.result()
    with concord.semaphore("s", 2), concord.multilock("a", "b"):
        assert [concord.counter("c").add(1, op_id=op) for op in "xxy"] == [1, 1, 2]
    assert concord.counter("c").add(1) == 3
    members = Membership("ring")
    members.join("me")
    assert list(members.members()) == ["me"]
    members.leave()


def use_queue(using):
    queue, body = concord.queue("q", using=using), "concord:{queue-1}:looks-like-a-key"
    with ThreadPoolExecutor(1) as pool:
        assert not queue.reserve()
        waiter = pool.submit(one, queue)
        queue.publish(body, op_id="first")
        waiter.result().nack(delay=0.05)
    one(queue).reject(error="no")
    until(queue.redrive)
    (delivery := one(queue)).ack()
    assert delivery.body == body
    with concord.distributed_transaction("t") as transaction:
        transaction.publish(queue, "left behind")
        transaction.add(concord.counter("held"), 1)
    transaction.result(until="applied")


async def read_feed():
    connection = registry.aconnection("redis")
    try:
        return await connection.call("XREAD", "STREAMS", stream_key("test"), "0-0")
    finally:
        await connection.aclose()


def use_redis():
    observe()
    use_locks_and_counters()
    use_queue("redis")
    concord.optimistic.run(lambda it: it.set(1), "doc")
    with concord.lock("fence") as grant:
        concord.fenced_value("f").set(1, token=grant)
    RedisReplayRecord("redis", "id", ttl_ms=60_000).finish()
    copies.load(0)
    store_pings.read_heartbeats("redis")
    announce("redis")
    assert not neighbours_of("redis")
    assert not [each for each in redis_probe.probe("redis").messages if each.is_serious()]
    observe()
    assert asyncio.run(read_feed())
    client, cursor, keys = registry.redis_store("redis"), "", []
    while cursor is not None:
        page, cursor = scan_keys(client, b"concord:{fenced-*:value:*", cursor, prefixes=PREFIXES)
        keys += page
    assert [client.call("HGET", key, "value") for key in set(keys)] == [b"1"]


def test_an_account_limited_to_the_prefix_is_never_denied(tmp_path, settings, request):
    server = OwnRedis(tmp_path, "--appendonly", "yes", "--appendfsync", "always")
    request.addfinalizer(server.kill)
    with server.client() as admin:
        rules = "on >word ~shop:* resetchannels &shop:concord:* +@all"
        admin.execute_command("ACL", "SETUSER", "app", *rules.split())
        stores = {
            "redis": store(server.url.replace("//", "//app:word@"), "shop"),
            "zk": store(
                request.getfixturevalue("zookeeper_hosts"), secrets.token_hex(4), "zookeeper"
            ),
            "database": {"BACKEND": "database"},
        }
        quorum = {"ACCEPTORS": list(stores), "DEADLINE": GENEROUS_S}
        settings.COORDINATION = {
            "NODE": "test",
            "STORES": stores,
            "DEFAULT": next(iter(stores)),
            "CONSENSUS": quorum,
        }

        use_redis()
        call_command("concord", "acceptors", "--bootstrap")
        assert register("r", period=1, using="paxos").decide("a") == "a"
        with isolated_servers():
            assert concord.counter("c").add(1) == 1
            assert admin.keys("shop:concord:test-*")

        assert not admin.keys("shop:concord:test-*")
        assert not losses()
        assert admin.acl_log() == []
        assert all(key.startswith("shop:concord:") for key in admin.scan_iter())


def test_a_cluster_works_with_a_prefix(redis_cluster, settings):
    stores = {"redis": store(redis_cluster.url, secrets.token_hex(4))}
    settings.COORDINATION = {"NODE": "test", "STORES": stores, "DEFAULT": next(iter(stores))}
    use_redis()
    assert not losses()


def test_a_new_prefix_is_an_empty_store(own_redis, settings):
    for prefix in ("shop-2", None, "shop"):
        settings.COORDINATION = {
            "NODE": "test",
            "STORES": {"redis": store(own_redis.url, prefix)},
            "DEFAULT": "redis",
        }
        assert not list(registry.redis_store("redis").keys("concord:*"))
        use_redis()
        assert losses() == (set() if prefix == "shop-2" else {"deleted"})  # data stayed behind


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("backend", ["redis", "zookeeper"])
def test_changing_the_prefix_of_a_drained_store_is_no_loss(backend, own_redis, settings, request):
    location, tokens = own_redis.url, []
    if backend == "zookeeper":
        location = f"{request.getfixturevalue('zookeeper_hosts')}/{secrets.token_hex(4)}"
    for prefix in (None, "shop", None):
        settings.COORDINATION = {
            "NODE": "test",
            "STORES": {"s": store(location, prefix, backend)},
            "DEFAULT": "s",
        }
        observe()
        with concord.lock("l") as grant:
            tokens.append(grant.token)
        if backend == "redis":
            concord.queue("q").publish(1)
            one(concord.queue("q")).ack()
        observe()
        # On ZooKeeper, a former prefix continues from its own, lower tokens.
        assert losses() == (set() if tokens == sorted(tokens) else {"token_fell"})
    assert tokens[0] < tokens[1]


def test_zookeeper_nodes_are_below_the_prefix(zookeeper_hosts, settings):
    root = f"/{secrets.token_hex(4)}"
    for prefix in ("shop", "shop-2"):
        stores = {"zk": store(zookeeper_hosts + root, prefix, "zookeeper")}
        settings.COORDINATION = {"NODE": "test", "STORES": stores, "DEFAULT": next(iter(stores))}
        use_locks_and_counters()
        assert register("r", period=1, using="zk").decide(prefix) == prefix
        observe()
        with isolated_servers():
            assert concord.counter("c").add(1) == 1

    (children, _), *_ = registry.zookeeper_store("zk").execute(GetChildren(root))
    assert sorted(children) == ["shop", "shop-2"]


def test_rabbitmq_prefixes_separate_messages_and_their_state(rabbitmq_url, own_redis, settings):
    first = secrets.token_hex(4)
    for prefix in (first, f"{first}-2"):
        stores = {"redis": store(own_redis.url, None), "mq": store(rabbitmq_url, prefix, "amqp")}
        settings.COORDINATION = {"NODE": "test", "STORES": stores, "DEFAULT": next(iter(stores))}
        observe()
        use_queue("mq")
        observe()
    with isolated_servers():
        assert not concord.queue("q", using="mq").reserve()

    assert not losses()
    with own_redis.client() as admin:
        assert all(f"mq@{first}" in key for key in admin.keys("*rabbitmq*"))
    with amqp.Connection(**address_of(rabbitmq_url).options) as connection:
        channel, name = connection.channel(), f"{first}.concord.queue.q"
        until(lambda: channel.queue_declare(name, passive=True).message_count == 1)
