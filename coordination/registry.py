"""Alias of a store → its connection: made once, shared by the process's threads."""

from functools import lru_cache
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import quote, unquote, urlsplit

from django.db import connections
from django.utils.module_loading import import_string

from coordination import conf, testmode
from coordination.connections.redis import RedisStore
from coordination.connections.redis_async import AsyncRedisConnection
from coordination.connections.sqlite import is_in_memory
from coordination.exceptions import InvalidArgument, NotSupportedByStore
from coordination.kernel.nearest import unknown_message
from coordination.kernel.reprs import short_repr
from coordination.kernel.settings import RABBITMQ, REDIS, ZOOKEEPER, StoreSettings

if TYPE_CHECKING:
    from coordination.connections.rabbitmq import RabbitMQStore
    from coordination.connections.zookeeper import ZooKeeperStore


def route(primitive: str, name: str, *, using: str | None = None) -> str:
    """Return the alias of the store where this name lives: ``using``, else ROUTES, else DEFAULT.

    Raises:
        InvalidArgument: no store has the alias ``using``.
    """
    if using is None:
        return conf.current().store_of(primitive, name)
    return settings_of(using).alias


def settings_of(alias: str) -> StoreSettings:
    """Return the settings of a store.

    Raises:
        InvalidArgument: COORDINATION["STORES"] has no such alias.
    """
    stores = conf.current().stores
    # A task is given what a message says, also a list.
    if not isinstance(alias, str) or alias not in stores:
        shown = alias[:80] if isinstance(alias, str) else short_repr(alias)
        raise InvalidArgument(unknown_message("store", alias, stores), store=shown)
    return stores[alias]


def redis_store(alias: str) -> RedisStore:
    """Return the connection of a Redis store.

    Raises:
        InvalidArgument: no store has this alias.
        NotSupportedByStore: the store is not a Redis.
    """
    return _redis_store(settings_of(alias).alias)


def zookeeper_store(alias: str) -> "ZooKeeperStore":
    """Return the connection of a ZooKeeper store.

    Raises:
        InvalidArgument: no store has this alias.
        NotSupportedByStore: the store is not a ZooKeeper, or kazoo is not installed.
    """
    return _zookeeper_store(settings_of(alias).alias)


def rabbitmq_store(alias: str) -> "RabbitMQStore":
    """Return the connections of a RabbitMQ store.

    Raises:
        InvalidArgument: no store has this alias.
        NotSupportedByStore: the store is not a RabbitMQ, or py-amqp is not installed.
    """
    return _rabbitmq_store(settings_of(alias).alias)


def aconnection(alias: str) -> AsyncRedisConnection:
    """Return a new asyncio connection of a Redis store; the caller closes it.

    Raises: as for ``redis_store``.
    """
    store = settings_of(alias)
    if store.backend != REDIS:
        raise _other(store, "Redis")
    return AsyncRedisConnection(
        alias,
        store.location,
        options=store.options,
        location_of=redis_store(alias).location_of,
    )


def vendor_of(store: StoreSettings) -> str:
    """Return Django's word for the kind of a ``database`` store, without connecting.

    Raises:
        InvalidArgument: DATABASES has no such alias.
    """
    if store.using not in connections.settings:
        raise InvalidArgument(
            unknown_message("database", store.using, connections.settings), store=store.alias
        )
    return connections[store.using].vendor


def sidecar_path(store: StoreSettings) -> Path:
    """Return where a store on SQLite keeps its own file: OPTIONS["LOCATION"], else beside Django's.

    Tests get a temporary file wherever they would otherwise use the development one.

    Raises:
        NotSupportedByStore: the database is in memory, where no other process could look.
    """
    name = str(connections.settings[store.using]["NAME"])
    if _has_temporary_sidecar(store, name):
        return testmode.private_directory() / f"{quote(store.using, safe='')}-locks"
    if location := store.options.get("location"):
        return Path(str(location))
    if is_in_memory(name):
        raise NotSupportedByStore(
            f"Store {store.alias!r}: the database {store.using!r} is {name!r}, and there is no "
            "place beside it. Outside tests, give the store a file in OPTIONS['LOCATION'], or the "
            "database one in NAME.",
            store=store.alias,
        )
    return _sidecar_beside(name)


def legacy_sidecar_path(store: StoreSettings) -> Path | None:
    """Return the sidecar path of the first release if NAME is a symlink, else None."""
    name = str(connections.settings[store.using]["NAME"])
    if store.options.get("location") or _has_temporary_sidecar(store, name):
        return None
    return Path(f"{name}-locks") if Path(name).is_symlink() else None


def _has_temporary_sidecar(store: StoreSettings, name: str) -> bool:
    if not testmode.active() or store.using not in testmode.development_names:
        return False
    # Without a test that needs the database, the runner does not switch to a test database.
    unswitched = name == testmode.development_names[store.using]
    return unswitched or is_in_memory(name) or bool(store.options.get("location"))


@lru_cache(maxsize=64)
def _sidecar_beside(name: str) -> Path:
    file = Path(unquote(urlsplit(name).path) if name.startswith("file:") else name)
    # Every link to one database must lead to the same locks.
    return Path(f"{file.resolve() if file.is_symlink() else file}-locks")


@conf.cached
def _redis_store(alias: str) -> RedisStore:
    store = settings_of(alias)
    if store.backend == REDIS:
        return RedisStore(alias, store.location, options=store.options)
    if "." in store.backend:
        made = import_string(store.backend)(alias, store.location, options=store.options)
        if isinstance(made, RedisStore):
            return made
    raise _other(store, "Redis")


@conf.cached
def _zookeeper_store(alias: str) -> "ZooKeeperStore":
    store = settings_of(alias)
    if store.backend != ZOOKEEPER:
        raise _other(store, "ZooKeeper")
    try:
        from coordination.connections.zookeeper import ZooKeeperStore
    except ImportError as error:
        raise NotSupportedByStore(
            f"Store {alias!r} needs kazoo: pip install django-concord[zookeeper].", store=alias
        ) from error
    made = ZooKeeperStore(alias, store.location, options=store.options)
    _threaded.append(made)
    return made


@conf.cached
def _rabbitmq_store(alias: str) -> "RabbitMQStore":
    store = settings_of(alias)
    if store.backend != RABBITMQ:
        raise _other(store, "RabbitMQ")
    try:
        from coordination.connections.rabbitmq import RabbitMQStore
    except ImportError as error:
        raise NotSupportedByStore(
            f"Store {alias!r} needs amqp: pip install django-concord[rabbitmq].", store=alias
        ) from error
    made = RabbitMQStore(alias, store.location, options=store.options)
    _threaded.append(made)
    return made


_threaded: "list[RabbitMQStore | ZooKeeperStore]" = []


def _other(store: StoreSettings, needed: str) -> NotSupportedByStore:
    return NotSupportedByStore(
        f"Store {store.alias!r} has the backend {store.backend!r}; a {needed} is needed here.",
        store=store.alias,
    )


def _close() -> None:
    # Their threads would keep the session, and what is held by it, alive.
    while _threaded:
        _threaded.pop().close()


conf.when_changed(_close)
