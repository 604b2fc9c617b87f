"""Chooses the backend (Redis or ZooKeeper) that tracks group members in a configured store."""

from collections.abc import Callable

from coordination import conf, registry
from coordination.exceptions import NotSupportedByStore
from coordination.kernel.settings.values import DATABASE, RABBITMQ, REDIS, ZOOKEEPER
from coordination.membership.stores.protocol import MemberStore


def _redis(alias: str) -> MemberStore:
    from coordination.membership.stores.redis.store import RedisMemberStore

    return RedisMemberStore(registry.redis_store(alias), connected_ms=conf.current().locks.ttl_ms)


def _zookeeper(alias: str) -> MemberStore:
    store = registry.zookeeper_store(alias)
    # Imported here because kazoo is an optional dependency.
    from coordination.membership.stores.zookeeper.store import ZooKeeperMemberStore

    return ZooKeeperMemberStore(store)


def _unsupported(alias: str) -> MemberStore:
    raise NotSupportedByStore(
        f"Store {alias!r} has the backend {registry.settings_of(alias).backend!r}, which does not "
        "support membership. Use a redis or zookeeper store.",
        store=alias,
    )


_BACKENDS: dict[str, Callable[[str], MemberStore]] = {
    REDIS: _redis,
    ZOOKEEPER: _zookeeper,
    DATABASE: _unsupported,
    RABBITMQ: _unsupported,
}


@conf.cached
def member_store(alias: str) -> MemberStore:
    """Return the `MemberStore` that tracks hash ring members in the store named `alias`.

    Raises NotSupportedByStore, before any I/O, if that store does not support membership.
    """
    # Any other backend is the dotted path of a RedisStore subclass.
    return _BACKENDS.get(registry.settings_of(alias).backend, _redis)(alias)
