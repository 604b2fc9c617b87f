"""The table of counter stores, and the functions that look up a store alias in it.

To add a store, add its package and one line to `BACKENDS`. Nothing here does I/O.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING

from coordination import conf, registry
from coordination.counters.stores.event_source import CounterEventSource, CounterStateReader
from coordination.counters.stores.protocol import CounterHolds, CounterStore
from coordination.counters.stores.tombstones import CounterTombstones
from coordination.exceptions import CoordinationError, NotSupportedByStore
from coordination.kernel.settings.values import DATABASE, RABBITMQ, REDIS, ZOOKEEPER, StoreSettings

if TYPE_CHECKING:
    from coordination.counters.stores.redis.windows import RedisWindows

logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class CounterBackend:
    """The objects that implement counters for one store alias."""

    store: CounterStore
    states: CounterStateReader
    events: CounterEventSource | None
    """The source from which the observer imports the store's counter events.

    None if the store writes its events directly to `concord_event_row`.
    """
    make_holds: Callable[[], CounterHolds]
    """Creates the object that reserves amounts on counters for distributed transactions."""
    make_tombstones: Callable[[], CounterTombstones]


def _redis(settings: StoreSettings, node: str) -> CounterBackend:
    from coordination.counters.stores.redis.capacity_holds import RedisCounterHolds
    from coordination.counters.stores.redis.events import RedisCounterEvents
    from coordination.counters.stores.redis.store import RedisCounterStore
    from coordination.counters.stores.redis.tombstones import RedisCounterTombstones

    durability = registry.redis_durability(settings.alias)
    store = RedisCounterStore(
        registry.redis_store(settings.alias), node=node, durability=durability
    )
    events = RedisCounterEvents(store.redis)
    tombstones = partial(RedisCounterTombstones, store.redis)
    return CounterBackend(store, events, events, partial(RedisCounterHolds, store), tombstones)


def _postgresql(settings: StoreSettings, node: str) -> CounterBackend:
    from coordination.counters.stores.postgresql.capacity_holds import PostgresCounterHolds
    from coordination.counters.stores.postgresql.store import PostgresCounterStore
    from coordination.counters.stores.postgresql.tombstones import PostgresCounterTombstones
    from coordination.counters.stores.postgresql.value_reader import PostgresCounterStateReader

    store = PostgresCounterStore(settings, node=node)
    states = PostgresCounterStateReader(store)
    tombstones = partial(PostgresCounterTombstones, store)
    return CounterBackend(store, states, None, partial(PostgresCounterHolds, store), tombstones)


def _sqlite(settings: StoreSettings, node: str) -> CounterBackend:
    from coordination.counters.stores.sqlite.capacity_holds import SqliteCounterHolds
    from coordination.counters.stores.sqlite.events import SqliteCounterEvents
    from coordination.counters.stores.sqlite.store import SqliteCounterStore
    from coordination.counters.stores.sqlite.tombstones import SqliteCounterTombstones

    store = SqliteCounterStore(settings, node=node)
    events = SqliteCounterEvents(store)
    tombstones = partial(
        SqliteCounterTombstones, store.file, alias=store.alias, deadline_ms=store.deadline_ms
    )
    return CounterBackend(store, events, events, partial(SqliteCounterHolds, store), tombstones)


def _zookeeper(settings: StoreSettings, node: str) -> CounterBackend:
    connection = registry.zookeeper_store(settings.alias)
    # kazoo is optional. The call above raises NotSupportedByStore if it is not installed.
    from coordination.counters.stores.zookeeper.capacity_holds import ZooKeeperCounterHolds
    from coordination.counters.stores.zookeeper.events import ZooKeeperCounterEvents
    from coordination.counters.stores.zookeeper.store import ZooKeeperCounterStore
    from coordination.counters.stores.zookeeper.tombstones import ZooKeeperCounterTombstones

    store = ZooKeeperCounterStore(connection, node=node)
    events = ZooKeeperCounterEvents(store)
    tombstones = partial(ZooKeeperCounterTombstones, connection, store.top)
    return CounterBackend(store, events, events, partial(ZooKeeperCounterHolds, store), tombstones)


BACKENDS: Mapping[str, Callable[[StoreSettings, str], CounterBackend]] = {
    REDIS: _redis,
    "postgresql": _postgresql,
    "sqlite": _sqlite,
    ZOOKEEPER: _zookeeper,
}


@conf.cached
def _backend(alias: str) -> CounterBackend:
    settings = registry.settings_of(alias)
    technology = registry.technology_of(settings)
    if technology not in BACKENDS:
        raise NotSupportedByStore(
            f"Store {alias!r} uses {technology}, but counters need Redis, ZooKeeper, PostgreSQL or "
            "SQLite. Pass using= with the alias of such a store.",
            store=alias,
        )
    return BACKENDS[technology](settings, conf.current().node)


def counter_store(alias: str) -> CounterStore:
    """Return the object that reads and writes counters in the store `alias`.

    Raises NotSupportedByStore if that kind of store cannot hold counters.
    """
    return _backend(alias).store


@conf.cached
def counter_holds(alias: str) -> CounterHolds:
    """Return the object that reserves amounts for distributed transactions in this store."""
    return _backend(alias).make_holds()


@conf.cached
def window_store(alias: str) -> RedisWindows:
    """Return the object that runs windowed counters and rate limits in the store `alias`.

    Raises NotSupportedByStore unless the store is Redis.
    """
    from coordination.counters.stores.redis.windows import RedisWindows

    settings = registry.settings_of(alias)
    if settings.backend in (DATABASE, ZOOKEEPER, RABBITMQ):
        raise NotSupportedByStore(
            f"Store {alias!r} has the backend {settings.backend!r}, but windows and rate limits "
            "need Redis. Pass using= with the alias of a redis store.",
            store=alias,
        )
    return RedisWindows(registry.redis_store(alias))


def event_sources() -> list[CounterEventSource]:
    """Return an event source for each store whose counter events the observer must import.

    Stores that write their events directly to `concord_event_row` are left out.
    """
    return [backend.events for backend in _configured() if backend.events is not None]


def state_readers() -> list[CounterStateReader]:
    """Return one object per configured store that reads the current values of its counters."""
    return [backend.states for backend in _configured()]


def monitored_tombstones() -> list[CounterTombstones]:
    """Return the tombstones of each store whose counters the observer records."""
    unmonitored = unmonitored_stores()
    monitored = [backend for backend in _configured() if backend.store.alias not in unmonitored]
    return [backend.make_tombstones() for backend in monitored]


def unmonitored_stores() -> list[str]:
    """Return the aliases of the counter stores that the dashboard and the auditor cannot see.

    These stores write their events to a database other than the one that the observer reads.
    """
    settings = conf.current()
    aliases = [backend.store.alias for backend in _configured() if backend.events is None]
    using = settings.transactions.using
    return [alias for alias in aliases if settings.stores[alias].using != using]


def _configured() -> list[CounterBackend]:
    backends = []
    for alias, settings in conf.current().stores.items():
        if settings.backend == RABBITMQ:
            continue
        try:
            backends.append(_backend(alias))
        except CoordinationError as error:
            # For example, kazoo is not installed. The other stores must still be observed.
            logger.warning(
                "Cannot use store %s, so its counters are not monitored: %s", alias, error
            )
    return backends
