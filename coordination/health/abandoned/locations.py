"""Derives the layout of the stores from this process's settings. Does no I/O."""

from contextlib import suppress
from hashlib import sha256
from typing import Final

from django.db import connections

from coordination import conf, registry
from coordination.connections.backend_settings import task_entries
from coordination.connections.redis.address import identity_of, is_redis
from coordination.exceptions import InvalidArgument
from coordination.health.abandoned.layouts import (
    PRIMITIVES,
    TASK_QUEUE_PREFIX,
    StoreLayout,
    StoreLocation,
)
from coordination.kernel.settings.values import DATABASE, ZOOKEEPER, StoreSettings
from coordination.kernel.urls import hosts_of, redact, split_url

COORDINATOR: Final = "coordinator"
"""The id of the coordinator's database at any address, because the history moves with its data."""


def current_layout() -> StoreLayout:
    """Return the layout that this process uses."""
    settings = conf.current()
    task_stores = set()
    for entry in task_entries().values():
        using = entry.get("OPTIONS", {}).get("USING")
        with suppress(InvalidArgument):  # a system check reports the unknown alias
            task_stores.add(registry.route("queue", f"{TASK_QUEUE_PREFIX}default", using=using))
    return StoreLayout(
        stores={alias: location_of(store) for alias, store in settings.stores.items()},
        default=settings.default,
        routes=[
            [route.primitive, route.pattern, route.store]
            for route in settings.routes
            if route.primitive in PRIMITIVES
        ],
        task_stores=sorted(task_stores),
    )


def location_of(store: StoreSettings) -> StoreLocation:
    """Return where a store keeps its data."""
    if store.backend == DATABASE:
        return database_location(store.using, lock_file=str(store.options.get("location", "")))
    if store.backend == ZOOKEEPER:
        label = store.location.rpartition("@")[2]
    else:
        parts = split_url(redact(store.location))
        label = f"{parts.scheme}://{hosts_of(parts)}{parts.path}"
    # The query of a URL can select the database too.
    number = identity_of(store.location)[1] if is_redis(store.location) else 0
    if store.prefix:
        label += f", PREFIX {store.prefix}"
    return StoreLocation(id=digest(label, number), label=label)


def database_location(using: str, *, lock_file: str = "") -> StoreLocation:
    """Return the location of a store in the database with the alias `using`."""
    location_id = _database_id(using)
    label = f"DATABASES[{using!r}]"
    if location_id == _database_id(conf.current().transactions.using):
        location_id = COORDINATOR
    else:
        label += f", NAME {connections.settings[using]['NAME']}"
    return StoreLocation(id=location_id, label=label, lock_file=lock_file)


def database_at(location: StoreLocation) -> str | None:
    """Return an alias in DATABASES that leads to `location`, or None."""
    aliases = (conf.current().transactions.using, *connections.settings)
    return next((using for using in aliases if database_location(using).id == location.id), None)


def digest(*values: object) -> str:
    """Return a short hash of `values`."""
    return sha256(" ".join(map(str, values)).encode()).hexdigest()[:12]


def _database_id(using: str) -> str:
    entry = connections.settings[using]
    options = entry["OPTIONS"]
    schemas = [word for word in str(options.get("options")).split() if "search_path" in word]
    return digest(entry["HOST"], entry["PORT"], entry["NAME"], options.get("service"), schemas)
