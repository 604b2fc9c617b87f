"""Lists the servers, databases and files that `concord observe` checks for lost data."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import TYPE_CHECKING

from coordination import conf, registry
from coordination.base.observer.losses import marks
from coordination.base.observer.losses.monitor import (
    MarkedStore,
    database_address,
    store_address,
    url_address,
)
from coordination.base.observer.losses.reports import VERDICTS, cache_subject, database_subject
from coordination.connections.backend_settings import cache_aliases
from coordination.connections.sqlite.django_file import DjangoFile
from coordination.kernel.settings.values import RABBITMQ, REDIS, ZOOKEEPER, StoreSettings
from coordination.locks.stores.sqlite.sidecar import sidecar_of

if TYPE_CHECKING:
    from coordination.caches.backends.coherent import CoherentCache


def marked_stores() -> list[MarkedStore]:
    """Return the coordinator's database, every store and every write-back cache. Does no I/O."""
    settings = conf.current()
    using = settings.transactions.using
    subject = database_subject(using)
    address = store_address(subject) if subject in settings.stores else database_address(using)
    found = [MarkedStore(subject, address, marks.PostgreSQLMarks(using), tuple(VERDICTS.values()))]
    for store in settings.stores.values():
        if store.using != using:
            found += _of_store(store)
    # Any other cache holds only copies.
    if write_back := cache_aliases("WriteBackCache"):
        from coordination.caches.observe.audited_caches import audited_caches  # loads redis-py

        found += [
            _of_cache(it.alias, it.cache) for it in audited_caches() if it.alias in write_back
        ]
    return found


def _of_store(store: StoreSettings) -> Iterator[MarkedStore]:
    settings, alias, technology = conf.current(), store.alias, registry.technology_of(store)
    holds_outcomes = alias in (settings.transactions.register, *settings.consensus.acceptors)

    def marked(its_marks: marks.Marks, *types: str, file: str = "") -> MarkedStore:
        types += ("transaction",) if holds_outcomes else ()
        verdicts = [VERDICTS[each] for each in types]
        return MarkedStore(alias, store_address(alias), its_marks, verdicts, file)

    if technology == REDIS:
        get_store = partial(registry.redis_store, alias)
        yield marked(marks.RedisMarks(get_store), "lock", "counter", "queue")
    elif technology == ZOOKEEPER:
        yield marked(marks.ZooKeeperMarks(alias), "lock", "counter")
    elif technology == RABBITMQ:
        yield marked(marks.RabbitMQMarks(alias), "queue")
    elif technology == "postgresql":
        yield marked(marks.PostgreSQLMarks(store.using), "lock", "counter", "queue")
    elif technology == "sqlite":
        file, locks = DjangoFile(store.using, store=alias), sidecar_of(store).transaction
        yield marked(marks.SqliteMarks(file.reading, file.transaction), "counter", "queue")
        lock_marks = marks.SqliteMarks(partial(locks, reads=True), locks, creates_table=True)
        yield marked(lock_marks, "lock", file="locks")


def _of_cache(alias: str, cache: CoherentCache) -> MarkedStore:
    tiers = cache.tiers
    its_marks = marks.RedisMarks(lambda: tiers.values.store, hash_tag=f"cache-{tiers.name}")
    address = url_address(tiers.location)
    return MarkedStore(cache_subject(alias), address, its_marks, [VERDICTS["cache"]])
