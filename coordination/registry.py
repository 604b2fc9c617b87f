"""Maps store aliases to their clients. Each client is created once and shared by all threads."""

from __future__ import annotations

from functools import lru_cache
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import quote, unquote, urlsplit

from django.db import DEFAULT_DB_ALIAS, connections
from django.utils.module_loading import import_string

from coordination import conf
from coordination.exceptions import InvalidArgument, NotSupportedByStore
from coordination.kernel.reprs import short_repr
from coordination.kernel.settings.values import DATABASE, RABBITMQ, REDIS, ZOOKEEPER, StoreSettings
from coordination.kernel.suggestions import unknown_message
from coordination.optional_packages import AMQP, KAZOO, UnusablePackage
from coordination.runtime import testmode

if TYPE_CHECKING:
    from coordination.connections.format_stamps import FormatCheck
    from coordination.connections.rabbitmq.store import RabbitMQStore
    from coordination.connections.redis.durability import StoreDurability
    from coordination.connections.redis.store import RedisStore
    from coordination.connections.redis.threaded import ThreadedRedis
    from coordination.connections.zookeeper.store import ZooKeeperStore


def route(primitive: str, name: str, *, using: str | None = None) -> str:
    """Return the alias of the store that holds the lock, counter or other object called `name`.

    An explicit ``using`` wins. Otherwise the first matching entry of COORDINATION["ROUTES"]
    applies, and failing that COORDINATION["DEFAULT"].

    Raises:
        InvalidArgument: ``using`` names no store, or is ambiguous.
    """
    if using is None:
        return conf.current().store_of(primitive, name)
    return store_alias(using)


def store_alias(using: str) -> str:
    """Return the alias of the store that a ``using`` argument names.

    ``using`` may also be an alias of DATABASES, if exactly one store uses that database.

    Raises:
        InvalidArgument: ``using`` names no store, or is ambiguous.
    """
    settings = conf.current()
    if not isinstance(using, str) or using in settings.stores:
        return settings_of(using).alias
    meanings = {
        store.alias
        for store in settings.stores.values()
        if store.backend == DATABASE and store.using == using
    }
    if meanings and using == DEFAULT_DB_ALIAS:
        meanings.add(settings.default)
    if len(meanings) > 1:
        raise InvalidArgument(
            f"using={using!r} is not a store's alias, and could mean the store "
            f"{' or '.join(map(repr, sorted(meanings)))}. Pass one of these aliases.",
            store=using,
        )
    return meanings.pop() if meanings else settings_of(using).alias


def settings_of(alias: str) -> StoreSettings:
    """Return the settings of a store.

    Raises:
        InvalidArgument: COORDINATION["STORES"] has no such alias.
    """
    stores = conf.current().stores
    # A task's argument comes from a message and can have any type.
    if not isinstance(alias, str) or alias not in stores:
        label = alias[:80] if isinstance(alias, str) else short_repr(alias)
        raise InvalidArgument(unknown_message("store", alias, stores), store=label)
    return stores[alias]


def redis_store(alias: str) -> RedisStore:
    """Return the client of a Redis store.

    Raises:
        InvalidArgument: no store has this alias.
        NotSupportedByStore: the store has another backend.
    """
    return _redis_store(settings_of(alias).alias)


@conf.cached
def redis_durability(alias: str) -> StoreDurability:
    """Return the check that a Redis store's messages, counters and values share. Does no I/O."""
    from coordination.connections.redis.durability import UNCHECKED, StoreDurability

    return UNCHECKED if settings_of(alias).is_memory_enough else StoreDurability(redis_store(alias))


def zookeeper_store(alias: str) -> ZooKeeperStore:
    """Return the client of a ZooKeeper store.

    Raises:
        InvalidArgument: no store has this alias.
        NotSupportedByStore: the store has another backend, or kazoo is not installed.
    """
    return _zookeeper_store(settings_of(alias).alias)


def rabbitmq_store(alias: str) -> RabbitMQStore:
    """Return the client of a RabbitMQ store.

    Raises:
        InvalidArgument: no store has this alias.
        NotSupportedByStore: the store has another backend, or py-amqp is not installed.
    """
    return _rabbitmq_store(settings_of(alias).alias)


def aconnection(alias: str) -> ThreadedRedis:
    """Return a Redis store for a coroutine, which must close it. Raises like `redis_store`."""
    from coordination.connections.redis.threaded import ThreadedRedis

    return ThreadedRedis(redis_store(alias))


def vendor_of(store: StoreSettings) -> str:
    """Return the vendor, such as "sqlite", of a store's Django database, without connecting.

    Raises:
        InvalidArgument: DATABASES has no such alias.
    """
    if store.using not in connections.settings:
        raise InvalidArgument(
            unknown_message("database", store.using, connections.settings), store=store.alias
        )
    return connections[store.using].vendor


def technology_of(store: StoreSettings) -> str:
    """Return a store's key in the tables of backends: its BACKEND, or its database's vendor.

    A BACKEND that is a dotted path counts as Redis, because it names a subclass of RedisStore.
    """
    if store.backend == DATABASE:
        return vendor_of(store)
    return REDIS if "." in store.backend else store.backend


def sidecar_path(store: StoreSettings) -> Path:
    """Return the path of the separate file (the sidecar) in which a SQLite store keeps its locks.

    The path is OPTIONS["LOCATION"], or next to Django's database file. A test run gets a temporary
    file if it would otherwise share the lock file of the development database.

    Raises:
        NotSupportedByStore: the database is in memory, so other processes could not share it.
    """
    from coordination.connections.sqlite.sidecar import is_in_memory

    name = str(connections.settings[store.using]["NAME"])
    if _has_temporary_sidecar(store, name):
        return testmode.private_directory() / f"{quote(store.using, safe='')}-locks"
    if location := store.options.get("location"):
        return Path(str(location))
    if is_in_memory(name):
        raise NotSupportedByStore(
            f"Store {store.alias!r}: the database {store.using!r} is in memory ({name!r}), so "
            "there is no directory for the store's lock file. Set the store's "
            "OPTIONS['LOCATION'] or the database's NAME to a file.",
            store=store.alias,
        )
    return _sidecar_next_to(name)


def _has_temporary_sidecar(store: StoreSettings, name: str) -> bool:
    from coordination.connections.sqlite.sidecar import is_in_memory

    if not testmode.active() or store.using not in testmode.development_names:
        return False
    # Without a test that needs the database, the runner does not switch to a test database.
    unswitched = name == testmode.development_names[store.using]
    return unswitched or is_in_memory(name) or bool(store.options.get("location"))


@lru_cache(maxsize=64)
def _sidecar_next_to(name: str) -> Path:
    file = Path(unquote(urlsplit(name).path) if name.startswith("file:") else name)
    # Every link to one database must lead to the same locks.
    return Path(f"{file.resolve() if file.is_symlink() else file}-locks")


@conf.cached
def _redis_store(alias: str) -> RedisStore:
    client = _new_redis_store(alias)
    client.format_check = _format_check(alias)
    return client


def _format_check(alias: str) -> FormatCheck:
    from coordination.connections.format_stamps import FormatCheck

    return FormatCheck(alias, database=conf.current().transactions.using)


def _new_redis_store(alias: str) -> RedisStore:
    store = settings_of(alias)
    if store.backend != REDIS and "." not in store.backend:
        raise _wrong_backend(store, "Redis")
    from coordination.connections.redis.store import RedisStore

    if store.backend == REDIS:
        return RedisStore(alias, store.location, options=store.options)
    try:
        client = import_string(store.backend)(alias, store.location, options=store.options)
    except (ImportError, TypeError) as error:
        raise NotSupportedByStore(
            f"Store {alias!r} has the BACKEND {store.backend!r}, which cannot be imported or "
            f"called: {error}. Write 'redis', or the dotted path of a subclass of RedisStore.",
            store=alias,
        ) from error
    if isinstance(client, RedisStore):
        return client
    raise _wrong_backend(store, "Redis")


@conf.cached
def _zookeeper_store(alias: str) -> ZooKeeperStore:
    store = settings_of(alias)
    if store.backend != ZOOKEEPER:
        raise _wrong_backend(store, "ZooKeeper")
    try:
        with KAZOO.needed_by(f"Store {alias!r}"):
            from coordination.connections.zookeeper.store import ZooKeeperStore
    except UnusablePackage as error:
        raise NotSupportedByStore(str(error), store=alias) from error
    client = ZooKeeperStore(alias, store.location, options=store.options)
    client.format_check = _format_check(alias)
    _clients_with_threads.append(client)
    return client


@conf.cached
def _rabbitmq_store(alias: str) -> RabbitMQStore:
    store = settings_of(alias)
    if store.backend != RABBITMQ:
        raise _wrong_backend(store, "RabbitMQ")
    try:
        with AMQP.needed_by(f"Store {alias!r}"):
            from coordination.connections.rabbitmq.store import RabbitMQStore
    except UnusablePackage as error:
        raise NotSupportedByStore(str(error), store=alias) from error
    client = RabbitMQStore(alias, store.location, options=store.options)
    _clients_with_threads.append(client)
    return client


_clients_with_threads: list[RabbitMQStore | ZooKeeperStore] = []


def _wrong_backend(store: StoreSettings, needed: str) -> NotSupportedByStore:
    return NotSupportedByStore(
        f"Store {store.alias!r} has the backend {store.backend!r}, but this needs a {needed} "
        "store.",
        store=store.alias,
    )


def _close_clients() -> None:
    # Their threads would keep the sessions, and the locks that depend on them, alive.
    while _clients_with_threads:
        _clients_with_threads.pop().close()


conf.when_changed(_close_clients)
