"""Infers the former layout of a node that has no history, as after an upgrade or a new NODE."""

import json
from collections.abc import Iterator, Mapping
from typing import Final

from django.db import DEFAULT_DB_ALIAS, connections

from coordination import conf, registry
from coordination.base.observer.losses.monitor import database_store_address, store_address
from coordination.exceptions import CoordinationError
from coordination.health.abandoned import locations, repository, statements
from coordination.health.abandoned.history import FormerLayout, LayoutHistory
from coordination.health.abandoned.layouts import StoreLayout, StoreLocation
from coordination.kernel.settings.parser import DEFAULT_NODE
from coordination.kernel.settings.values import DATABASE
from coordination.runtime import clock, deadlines

_SCAN_S: Final = 2.0
_USED_KEYS: Final = ("concord:{lock-*", "concord:{counter-*}:events", "concord:{queue-*")
_FIND_MARK: Final = "SELECT 1 FROM concord_store_mark WHERE name = %s"
_MARKS: Final = "SELECT name, epoch FROM concord_cursor WHERE name LIKE %s ORDER BY updated_at"


def first_history(current: StoreLayout, now_ms: int) -> LayoutHistory:
    """Return a history with the former layouts for which there is evidence.

    The former routes are unknown, so an object in a listed store may be there because of `using=`.
    """
    # A project often sets NODE in the same edit as STORES.
    if (unnamed := repository.read(DEFAULT_NODE)) and repository.count_nodes() == 1:
        return repository.parse(unnamed).changed_to(current, now_ms)
    former = [FormerLayout(layout=layout) for layout in _former_layouts(current)]
    return LayoutHistory(current=current, changed_ms=now_ms, former=former)


def _former_layouts(current: StoreLayout) -> Iterator[StoreLayout]:
    def without_routes(stores: Mapping[str, StoreLocation]) -> StoreLayout:
        if len(stores) > 1:
            return StoreLayout(stores=stores)
        (only,) = stores
        task_stores = [only] if current.task_stores else []
        return StoreLayout(stores=stores, default=only, task_stores=task_stores)

    if observed := _observed_stores(current):
        yield without_routes(observed)
    implicit = locations.database_location(DEFAULT_DB_ALIAS)
    listed = {alias: each for alias, each in current.stores.items() if each.id == implicit.id}
    others = [alias for alias in current.stores if alias not in listed and current.routes_to(alias)]
    if not listed:
        if all(each.id != implicit.id for each in observed.values()):
            yield without_routes({DATABASE: implicit})
    elif others and not observed and all(map(_is_new, others)):
        yield without_routes(listed)
    elif others and current.task_stores:
        # Only a backend reaches tasks. On another server, they may be those of another project.
        yield StoreLayout(stores=listed, task_stores=list(listed))


def _is_new(alias: str) -> bool:
    """Return whether this is a Redis store that has never had a lock, a counter or a queue."""

    def has_keys() -> bool:
        store = registry.redis_store(alias)
        return any(any(store.keys(pattern)) for pattern in _USED_KEYS)

    try:
        return not deadlines.run(has_keys, until=clock.monotonic() + _SCAN_S)
    except CoordinationError:
        return False


def _observed_stores(current: StoreLayout) -> Mapping[str, StoreLocation]:
    """Return the stores that an observer of this node has checked for lost data."""
    settings = conf.current()
    known = {
        database_store_address(using): locations.database_location(using)
        for using in connections.settings
    }
    known |= {store_address(alias): location for alias, location in current.stores.items()}
    stores = {}
    for name, text in statements.run(settings.transactions.using, _MARKS, "mark:%"):
        _, node, alias, *_ = name.split(":")
        # A subject with a space is a cache, or a database that is no store.
        if node != settings.node or " " in alias or not text:
            continue
        state = json.loads(text)
        location = known.get(state["address"]) or _moved_database(state["name"])
        stores[alias] = location or StoreLocation(id=state["address"])
    return stores


def _moved_database(mark: str) -> StoreLocation | None:
    """Return the coordinator's database if it has this mark, from the time at another address."""
    using = conf.current().transactions.using
    return locations.database_location(using) if statements.run(using, _FIND_MARK, mark) else None
