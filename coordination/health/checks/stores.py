"""System checks of the stores' settings.

The checks build each store's client object to find configuration errors, but never connect.
"""

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

from django.conf import settings as django_settings
from django.core.checks import CheckMessage, Error, Warning, register  # noqa: A004
from django.core.exceptions import ImproperlyConfigured

from coordination import conf, registry
from coordination.connections.rabbitmq.address import address_of
from coordination.connections.redis.address import (
    identity_of,
    is_redis,
    redis_urls_in,
    tls_files_of,
)
from coordination.exceptions import InvalidArgument, NotSupportedByStore
from coordination.health.checks.celery_setup import check_celery_queues
from coordination.health.checks.registration import TAG, with_settings
from coordination.health.doctor import broker
from coordination.kernel.settings.values import (
    DATABASE,
    RABBITMQ,
    ZOOKEEPER,
    Settings,
    StoreSettings,
)
from coordination.kernel.settings.zookeeper import ZooKeeperSecurity


@register(TAG)
@with_settings
def check_redis_urls(settings: Settings) -> Iterator[CheckMessage]:
    """Check that the URL and options of each Redis store can work (E018)."""
    for store in settings.stores.values():
        if is_redis(store.location):
            from coordination.connections.redis.store import RedisStore

            try:
                RedisStore(store.alias, store.location, options=store.options).check_options()
            except InvalidArgument as error:
                hint = (
                    f"Correct CACHES[{store.cache!r}], or give the store a LOCATION of its own."
                    if store.cache
                    else "Use the form redis://user:password@host:6379/1, and percent-encode "
                    "special characters in the password."
                )
                yield Error(str(error), hint=hint, id="concord.E018")


@register(TAG)
@with_settings
def check_redis_is_not_shared(settings: Settings) -> Iterator[CheckMessage]:
    """Check that no cache, broker or result backend shares a store's Redis database (E009)."""
    for store in settings.stores.values():
        if not is_redis(store.location):
            continue
        identity = identity_of(store.location)
        for user, location in _redis_users():
            if identity_of(location) == identity:
                example = "'OPTIONS': {'DB': 2}" if store.cache else "redis://host/1"
                yield Error(
                    f"The store {store.alias!r} shares its Redis database with {user}.",
                    hint=f"Give the store its own database, for example {example}. Emptying "
                    "the shared one, as cache.clear() or a reset of the broker does, would delete "
                    "the store's data.",
                    id="concord.E009",
                )


def _redis_users() -> Iterator[tuple[str, str]]:
    from coordination.connections.redis.cache_settings import locations_of

    for alias, cache in django_settings.CACHES.items():
        for location in locations_of(cache):
            yield f"CACHES[{alias!r}]", location
    app = broker.celery_app()
    if app is not None:
        for location in redis_urls_in(app.conf.broker_url or ()):
            yield "the Celery broker", location
        for location in redis_urls_in(app.conf.result_backend or ()):
            yield "the Celery result backend", location


@register(TAG)
@with_settings
def check_acceptors(settings: Settings) -> Iterator[CheckMessage]:
    """Check that each Paxos acceptor's store is supported (E040) and has its own server (W041)."""
    if settings.consensus.acceptors:
        from coordination.consensus.checks import check_acceptors as check

        yield from check(settings)


@register(TAG)
def check_server_settings(app_configs: object, **_: Any) -> list[CheckMessage]:
    """Check the stores' addresses (E150) and Celery's queues (W152), without I/O."""
    try:
        settings = conf.current()
    except ImproperlyConfigured:
        return []  # E001 reports it
    messages = [message for store in settings.stores.values() for message in _check_location(store)]
    return [*messages, *check_celery_queues(settings)]


def _check_location(store: StoreSettings) -> Iterator[CheckMessage]:
    if store.backend == ZOOKEEPER:
        try:
            registry.zookeeper_store(store.alias)
        except InvalidArgument as error:
            yield Error(str(error), id="concord.E150")
            return
        except NotSupportedByStore:
            return  # kazoo or pure-sasl is not installed: E019 or W019 reports it
        if "@" in store.location.partition("/")[0]:
            yield Error(
                f"The LOCATION of ZooKeeper store {store.alias!r} has a login without effect.",
                hint="Remove it. To log in, set USERNAME and PASSWORD in the store's OPTIONS.",
                id="concord.E150",
            )
    elif store.backend == RABBITMQ:
        try:
            ignored = address_of(store.location).ignored
        except ValueError as error:
            yield Error(f"RabbitMQ store {store.alias!r}: {error}", id="concord.E150")
            return
        if ignored:
            yield Error(
                f"The URL of RabbitMQ store {store.alias!r} has parameters without effect: "
                f"{', '.join(ignored)}.",
                hint="Correct or remove them. Concord reads cacertfile, certfile, keyfile, verify, "
                "server_name_indication, auth_mechanism, heartbeat, connection_timeout and "
                "channel_max, and Celery's names for these.",
                id="concord.E150",
            )


@register(TAG)
@with_settings
def check_store_clients(settings: Settings) -> Iterator[CheckMessage]:
    """Check that each store's client can be built and supports its configured use (E019, W019)."""
    used = {settings.default, settings.transactions.register, *settings.consensus.acceptors}
    used |= {route.store for route in settings.routes}
    for store in settings.stores.values():
        try:
            _create_client(store, settings)
        except NotSupportedByStore as error:
            # A process that never names a store does not need its client library.
            is_error = store.alias in used or "." in store.backend
            yield (Error if is_error else Warning)(
                str(error),
                hint="Until this is corrected, every call to this store fails.",
                id="concord.E019" if is_error else "concord.W019",
            )
        except InvalidArgument as error:
            # E015, E018 and E150 report this for the other stores.
            if "." in store.backend and not is_redis(store.location):
                yield Error(str(error), hint="Correct the store's LOCATION.", id="concord.E019")


def _create_client(store: StoreSettings, settings: Settings) -> None:
    if store.backend == ZOOKEEPER:
        registry.zookeeper_store(store.alias)
    elif store.backend == RABBITMQ:
        from coordination.queues.stores.backends import queue_store

        queue_store(store.alias)
    elif store.backend != DATABASE:
        registry.redis_store(store.alias)
    elif store.alias == settings.transactions.register != DATABASE:
        from coordination.consensus.stores.backends import registers_of

        registers_of(store.alias)


@register(TAG)
@with_settings
def check_store_files(settings: Settings) -> Iterator[CheckMessage]:
    """Warn if a store's TLS file, or the folder of its SQLite lock file, is missing (W022)."""
    for store in settings.stores.values():
        for path in _files_of(store):
            if not os.access(path, os.R_OK):
                # Not an error: an image is often built before its secrets are mounted.
                yield Warning(
                    f"The store {store.alias!r} needs {path}, which is missing or not readable.",
                    hint="Create it, or correct the path in the store's settings.",
                    id="concord.W022",
                )


def _files_of(store: StoreSettings) -> list[str]:
    with suppress(ValueError):  # E018 and E150 report it
        if is_redis(store.location):
            return tls_files_of(store.location)
        if store.backend == RABBITMQ:
            return address_of(store.location).files
    if isinstance(security := store.options.get("security"), ZooKeeperSecurity):
        return security.files
    if store.backend == DATABASE and "location" in store.options:
        return [str(Path(str(store.options["location"])).parent)]
    return []
