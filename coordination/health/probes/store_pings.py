"""Tests that a Redis, ZooKeeper or RabbitMQ server accepts writes, without changing any data."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

from coordination import conf, registry
from coordination.exceptions import StoreUnavailable
from coordination.health.facts import ServerReading
from coordination.health.probes.connection_trial import CONNECT_MS
from coordination.health.probes.inspections import DEADLINE_MS
from coordination.health.write_rejections import is_write_rejection
from coordination.kernel.settings.values import (
    RABBITMQ,
    ZOOKEEPER,
)
from coordination.kernel.urls import redact, split_url
from coordination.workers.heartbeats.stores.backends import get_heartbeat_store

if TYPE_CHECKING:
    from coordination.connections.rabbitmq.store import RabbitMQConnection, Steps
    from coordination.connections.redis.store import RedisStore

_WRITE_DEADLINE_MS: Final = 1_000
PROBE_KEY: Final = "concord:health"
"""The Redis key, or key prefix, with which health checks test that a server accepts writes.

The key never exists, so the checks' `SET … XX` changes nothing.
"""
_PROBES_PER_PRIMARY: Final = 16
"""How many test writes a health check sends to a Redis Cluster for each of its primaries.

The keys hash to arbitrary primaries, so it takes this many to very likely reach every primary.
"""
# The script guard checks the account's permission for every command that a script names.
_TRIAL_SCRIPT: Final = """
if ARGV[1] then redis.call('HSET') redis.call('ZADD') redis.call('XADD') redis.call('DEL') end
redis.call('SET', KEYS[1], '', 'XX')
"""


def address_of(location: str) -> str:
    """Return the hosts and ports in a connection string, or "" if they cannot be identified."""
    redacted = redact(location)
    return split_url(redacted if "://" in redacted else f"//{redacted}").netloc.strip("…")


def read_heartbeats(alias: str) -> ServerReading:
    """Ping the Redis store that holds the heartbeats, and return them and the shutdowns."""
    ping_redis(alias)
    store = get_heartbeat_store()
    return ServerReading(processes=store.read_reports(deadline_ms=DEADLINE_MS) if store else None)


def ping_store(alias: str) -> None:
    """Ping a store that is not a database."""
    backend = conf.current().stores[alias].backend
    PINGS.get(backend, ping_redis)(alias)


def ping_redis(alias: str) -> None:
    """Ping a Redis store."""
    _try_redis_write(registry.redis_store(alias))


def ping_cache(alias: str) -> None:
    """Ping the Redis of one of Concord's caches."""
    _try_redis_write(_store_of_cache(alias))


def connect_to_redis(alias: str) -> None:
    """Open and close a new connection to a Redis store."""
    registry.redis_store(alias).try_connecting(deadline_ms=CONNECT_MS)


def connect_to_cache(alias: str) -> None:
    """Open and close a new connection to the Redis of one of Concord's caches."""
    _store_of_cache(alias).try_connecting(deadline_ms=CONNECT_MS)


def _store_of_cache(alias: str) -> RedisStore:
    from coordination.caches.operations import get_cache

    return get_cache(alias).tiers.values.store


def _try_redis_write(store: RedisStore) -> None:
    primaries = len(store.call_all("PING", deadline_ms=DEADLINE_MS))
    count = 0 if primaries == 1 else primaries * _PROBES_PER_PRIMARY
    writes = [("SET", f"{PROBE_KEY}:{index}", "", "XX") for index in range(count)]
    with only_write_rejections():
        store.script(_TRIAL_SCRIPT)([PROBE_KEY], deadline_ms=_WRITE_DEADLINE_MS)
        if writes:
            store.pipeline(writes, deadline_ms=_WRITE_DEADLINE_MS)


@contextmanager
def only_write_rejections() -> Iterator[None]:
    """Suppress the errors of a test write to Redis, unless they show that it rejects all writes.

    Other errors may concern only the test key: the broker's ACL may deny it, or its Redis Cluster
    hash slot may be migrating.
    """
    try:
        yield
    except Exception as error:  # the stores and the broker have different clients
        if is_write_rejection(f"{error} {getattr(error, 'reason', '')}"):
            raise


def _ping_zookeeper(alias: str) -> None:
    store = registry.zookeeper_store(alias)
    from coordination.connections.zookeeper.requests import trial_create

    store.execute(trial_create(f"{store.root}/concord"), deadline_ms=DEADLINE_MS)


def _ping_rabbitmq(alias: str) -> None:
    store = registry.rabbitmq_store(alias)
    from coordination.connections.rabbitmq.store import AmqpMessage, ConnectionRole
    from coordination.queues.stores.rabbitmq.topology import QUEUES

    # RabbitMQ tells only publishers of an alarm. No queue has the empty name.
    def publish_to_no_queue(connection: RabbitMQConnection) -> Steps[None]:
        channel = yield from connection.channel()
        try:
            yield channel.confirm()
            yield channel.declare_exchange(QUEUES, "direct")
            yield channel.publish(QUEUES, [AmqpMessage("", PROBE_KEY, "null", {})], [None])
        finally:
            channel.retire()

    if store.blocked():
        raise StoreUnavailable("RabbitMQ blocks publishers, because it is short of memory or disk.")
    store.run(
        publish_to_no_queue, role=ConnectionRole.PUBLISH, mutates=False, deadline_ms=DEADLINE_MS
    )


PINGS: Final = {ZOOKEEPER: _ping_zookeeper, RABBITMQ: _ping_rabbitmq}
