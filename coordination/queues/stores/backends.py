"""The table of queue backends, and the lookups that turn a store alias into its objects.

To add a technology, write its package under `stores/` and add a line to `BACKENDS`.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from coordination import conf, registry
from coordination.exceptions import NotSupportedByStore
from coordination.kernel.settings.values import DATABASE, RABBITMQ, ZOOKEEPER, StoreSettings
from coordination.queues.stores.event_source import QueueEventSource
from coordination.queues.stores.protocol import DepthReader, MessageCounter, QueueHolds, QueueStore
from coordination.queues.stores.sql_message_counter import SqlMessageCounter

if TYPE_CHECKING:
    from coordination.connections.redis.durability import StoreDurability


class QueueStoreFactories(NamedTuple):
    """The factories that build the queue classes of one backend. None of them connects to the
    store.
    """

    store: Callable[[StoreSettings], QueueStore]
    holds: Callable[[Any], QueueHolds]
    """Builds the object that reserves queue capacity for distributed transactions.

    Its argument is the `QueueStore`.
    """
    counter: Callable[[Any], MessageCounter] | None
    """Builds the `MessageCounter` that the auditor uses. None if the store cannot count a queue
    atomically.
    """
    events: Callable[[StoreSettings], QueueEventSource] | None
    """Builds the reader of the store's queue events. None if the store records no events, or writes
    them directly to the shared event table.
    """


def _postgresql(settings: StoreSettings) -> QueueStore:
    from coordination.queues.stores.postgresql.store import PostgreSQLQueues

    return PostgreSQLQueues(settings, node=conf.current().node)


def _postgresql_holds(store: Any) -> QueueHolds:
    from coordination.queues.stores.postgresql.capacity_holds import PostgreSQLQueueHolds

    return PostgreSQLQueueHolds(store)


def _sqlite(settings: StoreSettings) -> QueueStore:
    from coordination.queues.stores.sqlite.store import SqliteQueues

    registry.sidecar_path(settings)  # rejects an in-memory database
    return SqliteQueues(settings, node=conf.current().node)


def _sqlite_holds(store: Any) -> QueueHolds:
    from coordination.queues.stores.sqlite.capacity_holds import SqliteQueueHolds

    return SqliteQueueHolds(store)


def _sqlite_events(settings: StoreSettings) -> QueueEventSource:
    from coordination.queues.stores.sqlite.events import SqliteQueueEvents

    registry.sidecar_path(settings)  # rejects an in-memory database
    return SqliteQueueEvents(settings)


def _redis(settings: StoreSettings) -> QueueStore:
    from coordination.queues.stores.redis.store import RedisQueues

    return RedisQueues(
        registry.redis_store(settings.alias),
        node=conf.current().node,
        durability=registry.redis_durability(settings.alias),
    )


def _redis_holds(store: Any) -> QueueHolds:
    from coordination.queues.stores.redis.capacity_holds import RedisQueueHolds

    return RedisQueueHolds(store, registry.redis_store(store.alias), node=conf.current().node)


def _redis_counter(store: QueueStore) -> MessageCounter:
    from coordination.queues.stores.redis.message_counter import RedisMessageCounter

    return RedisMessageCounter(registry.redis_store(store.alias), store)


def _redis_events(settings: StoreSettings) -> QueueEventSource:
    from coordination.queues.stores.redis.events import RedisQueueEvents

    return RedisQueueEvents(registry.redis_store(settings.alias))


def _rabbitmq(settings: StoreSettings) -> QueueStore:
    alias = settings.alias
    store = registry.rabbitmq_store(alias)  # raises if the AMQP library is not installed
    from coordination.queues.stores.rabbitmq.redis_delivery_state import RedisDeliveryState
    from coordination.queues.stores.rabbitmq.store import RabbitMQQueues

    default = conf.current().default
    if registry.settings_of(default).backend in (DATABASE, ZOOKEEPER):
        raise NotSupportedByStore(
            f"RabbitMQ store {alias!r} needs Redis to record delivery attempts and errors. It uses "
            f"the DEFAULT store for that, but {default!r} is not a Redis store. "
            "Set DEFAULT to a Redis store.",
            store=alias,
        )
    return RabbitMQQueues(store, RedisDeliveryState(registry.redis_store(default), alias=alias))


def _rabbitmq_holds(store: Any) -> QueueHolds:
    from coordination.queues.stores.rabbitmq.capacity_holds import RabbitMQQueueHolds

    return RabbitMQQueueHolds(store, registry.redis_store(conf.current().default))


def _rabbitmq_depths(store: QueueStore) -> DepthReader:
    from coordination.queues.stores.rabbitmq.depth_reader import RabbitMQDepthReader
    from coordination.queues.stores.rabbitmq.redis_delivery_state import RedisDeliveryState

    state = RedisDeliveryState(registry.redis_store(conf.current().default), alias=store.alias)
    return RabbitMQDepthReader(registry.rabbitmq_store(store.alias), state)


BACKENDS: Final = {
    "postgresql": QueueStoreFactories(_postgresql, _postgresql_holds, SqlMessageCounter, None),
    "sqlite": QueueStoreFactories(_sqlite, _sqlite_holds, SqlMessageCounter, _sqlite_events),
    "redis": QueueStoreFactories(_redis, _redis_holds, _redis_counter, _redis_events),
    "rabbitmq": QueueStoreFactories(_rabbitmq, _rabbitmq_holds, None, None),
}


def _factories(settings: StoreSettings) -> QueueStoreFactories:
    technology = registry.technology_of(settings)
    if technology in BACKENDS:
        return BACKENDS[technology]
    if settings.backend == DATABASE:
        raise NotSupportedByStore(
            f"Store {settings.alias!r} uses the {technology} database {settings.using!r}, but "
            "queues need PostgreSQL or SQLite.",
            store=settings.alias,
        )
    raise NotSupportedByStore(
        f"Store {settings.alias!r} has the backend {settings.backend!r}, which supports no "
        "queues. Use a Redis, database or RabbitMQ store.",
        store=settings.alias,
    )


@conf.cached
def queue_store(alias: str) -> QueueStore:
    """Return the `QueueStore` for the store named `alias` in the settings, without any I/O.

    Raises NotSupportedByStore if that store cannot hold queues.
    """
    settings = registry.settings_of(alias)
    return _factories(settings).store(settings)


@conf.cached
def queue_holds(alias: str) -> QueueHolds:
    """Return the object that reserves queue capacity in this store for transactions."""
    store = queue_store(alias)
    return _factories(registry.settings_of(alias)).holds(store)


def hold_durability(alias: str) -> StoreDurability | None:
    """Return the check of the Redis that would have this store's holds, if there is one.

    RabbitMQ's messages outlive their delivery state, but a transaction whose hold is lost would
    commit without its messages.
    """
    if registry.settings_of(alias).backend == RABBITMQ:
        return registry.redis_durability(conf.current().default)
    return queue_store(alias).durability


def counters() -> list[MessageCounter]:
    """Return a `MessageCounter` for each store that can count a queue's messages atomically."""
    result = []
    for settings in conf.current().stores.values():
        with suppress(NotSupportedByStore):
            if (counter := _factories(settings).counter) is not None:
                result.append(counter(queue_store(settings.alias)))
    return result


def event_sources() -> list[QueueEventSource]:
    """Return an event reader for each store that keeps its queue events outside the event table
    (Redis and SQLite). Does no I/O.
    """
    result = []
    for settings in conf.current().stores.values():
        with suppress(NotSupportedByStore):
            if (events := _factories(settings).events) is not None:
                result.append(events(settings))
    return result


def depth_readers() -> list[DepthReader]:
    """Return a `DepthReader` for each RabbitMQ store, which cannot count messages atomically."""
    result: list[DepthReader] = []
    for settings in conf.current().stores.values():
        if settings.backend == RABBITMQ:
            with suppress(NotSupportedByStore, ImportError):
                result.append(_rabbitmq_depths(queue_store(settings.alias)))
    return result


def unmonitored() -> list[str]:
    """Return the aliases of the PostgreSQL stores that use a database other than
    `TRANSACTIONS["USING"]`. The observer does not read their events.
    """
    settings = conf.current()
    return [
        store.alias
        for store in settings.stores.values()
        if registry.technology_of(store) == "postgresql"
        and store.using != settings.transactions.using
    ]
