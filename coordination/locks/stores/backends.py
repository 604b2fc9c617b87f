"""Chooses the lock implementation, and the reader of lock events, for a configured store."""

import logging
from collections.abc import Callable
from typing import NamedTuple

from coordination import conf, registry
from coordination.exceptions import NotSupportedByStore
from coordination.kernel.settings.values import DATABASE, RABBITMQ, REDIS, ZOOKEEPER, StoreSettings
from coordination.locks.core.types import ResourceKind
from coordination.locks.stores.event_source import LockEventSource
from coordination.locks.stores.protocol import LockStore

logger = logging.getLogger(__name__)


class LockBackend(NamedTuple):
    """The functions that create the lock store and its event reader for one backend, such as
    Redis.
    """

    make_store: Callable[..., LockStore]
    """Creates the `LockStore` from the store's settings and the keyword `node` (the service
    name).
    """
    make_event_source: Callable[[StoreSettings], LockEventSource | None] | None
    """Creates the reader of the store's lock events. None if the store needs no reader, because it
    writes its events directly to `concord_event_row`.
    """


def _redis_locks(settings: StoreSettings, *, node: str) -> LockStore:
    from coordination.connections.redis.durability import StoreDurability
    from coordination.locks.stores.redis.store import RedisLocks

    store = registry.redis_store(settings.alias)
    durability = StoreDurability(None if settings.is_memory_enough else store, for_locks=True)
    return RedisLocks(store, node=node, durability=durability)


def _redis_events(settings: StoreSettings) -> LockEventSource | None:
    from coordination.locks.stores.redis.events import RedisLockEvents

    try:
        return RedisLockEvents(registry.redis_store(settings.alias))
    except NotSupportedByStore:
        if settings.backend == REDIS:
            raise
        return None  # RabbitMQ, or a custom backend that is not a Redis store


def _postgresql_locks(settings: StoreSettings, *, node: str) -> LockStore:
    from coordination.locks.stores.postgresql.store import PostgresLocks

    return PostgresLocks(settings, node=node)


def _sqlite_locks(settings: StoreSettings, *, node: str) -> LockStore:
    from coordination.locks.stores.sqlite.store import SqliteLocks

    return SqliteLocks(settings, node=node)


def _sqlite_events(settings: StoreSettings) -> LockEventSource | None:
    from coordination.locks.stores.sqlite.events import SqliteLockEvents

    try:
        registry.sidecar_path(settings)
    except NotSupportedByStore:
        return None  # this database cannot hold locks
    return SqliteLockEvents(settings)


def _zookeeper_locks(settings: StoreSettings, *, node: str) -> LockStore:
    store = registry.zookeeper_store(settings.alias)
    # Imported late, because kazoo is an optional dependency.
    from coordination.locks.stores.zookeeper.store import ZooKeeperLocks

    return ZooKeeperLocks(store, node=node)


def _zookeeper_events(settings: StoreSettings) -> LockEventSource | None:
    try:
        locks = lock_store(settings.alias)
    except NotSupportedByStore as error:
        # kazoo is not installed. The other stores must still be imported.
        logger.warning("Cannot import the lock events of store %s: %s", settings.alias, error)
        return None
    from coordination.locks.stores.zookeeper.event_source import ZooKeeperLockEvents
    from coordination.locks.stores.zookeeper.store import ZooKeeperLocks

    return ZooKeeperLockEvents(locks) if isinstance(locks, ZooKeeperLocks) else None


BACKENDS: dict[str, LockBackend] = {
    REDIS: LockBackend(_redis_locks, _redis_events),
    ZOOKEEPER: LockBackend(_zookeeper_locks, _zookeeper_events),
    "postgresql": LockBackend(_postgresql_locks, None),
    "sqlite": LockBackend(_sqlite_locks, _sqlite_events),
}
"""The `LockBackend` for each kind of store. The key is the store's BACKEND setting or, for a
database store, the database's vendor.
"""


def _backend_for(settings: StoreSettings) -> LockBackend | None:
    if settings.backend == DATABASE:
        return BACKENDS.get(registry.vendor_of(settings))
    # A custom backend must be a Redis store. The registry rejects anything else.
    return BACKENDS.get(settings.backend) or BACKENDS[REDIS]


@conf.cached
def lock_store(alias: str) -> LockStore:
    """Return the `LockStore` for an alias in COORDINATION["STORES"].

    Raises NotSupportedByStore, before any I/O, if that store does not support locks.
    """
    settings = registry.settings_of(alias)
    backend = _backend_for(settings)
    if backend is None:
        raise NotSupportedByStore(
            f"Store {alias!r} uses the {registry.vendor_of(settings)} database "
            f"{settings.using!r}, but locks need PostgreSQL or SQLite.",
            store=alias,
        )
    store = backend.make_store(settings, node=conf.current().node)
    _used.add(alias)
    return store


def event_sources() -> list[LockEventSource]:
    """Return an event reader for each store whose lock events must be imported.

    These stores keep their events in a stream of their own instead of `concord_event_row`. No
    connection is opened.
    """
    sources = []
    for settings in conf.current().stores.values():
        backend = _backend_for(settings)
        make_source = None if backend is None else backend.make_event_source
        if make_source is not None and (source := make_source(settings)) is not None:
            sources.append(source)
    return sources


def aliases_in_use() -> set[str]:
    """Return the aliases of the stores that may hold this process's locks.

    These are the stores already used for locks, the default store, and those that ROUTES names for
    locks.
    """
    settings = conf.current()
    kinds = {kind.value for kind in ResourceKind}
    routed = {route.store for route in settings.routes if route.primitive in kinds}
    named = {settings.default, *routed}
    return _used | {each for each in named if settings.stores[each].backend != RABBITMQ}


_used: set[str] = set()
conf.when_changed(_used.clear)
