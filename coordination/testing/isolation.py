"""Gives a test its own data on every store, and deletes that data afterwards."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING, Any

from django.conf import settings
from django.core.signals import setting_changed
from django.db import connections
from django.utils.text import format_lazy

from coordination import conf, registry
from coordination.connections import namespace
from coordination.connections.namespace import Namespace
from coordination.connections.postgresql_pool import Pool
from coordination.connections.redis import RedisStore
from coordination.kernel.settings import DATABASE, StoreSettings
from coordination.locks.stores.sqlite_sidecar import sidecar_of

if TYPE_CHECKING:
    from coordination.connections.zookeeper import ZooKeeperStore

DEADLINE_MS = 30_000
DELETE_LOCKS = """
WITH claims AS (DELETE FROM concord_lock_claim), answers AS (DELETE FROM concord_lock_answer)
UPDATE concord_lock SET sole = '' WHERE sole IS DISTINCT FROM ''
"""


@contextmanager
def isolated_servers() -> Iterator[Namespace]:
    """Use a new namespace on Redis, ZooKeeper and RabbitMQ, and a new prefix in every cache."""
    outer, test = namespace.current, Namespace()
    with ExitStack() as cleanup:
        cleanup.callback(_delete_data, test)
        cleanup.callback(namespace.switch, outer)
        namespace.switch(test)
        cleanup.enter_context(_extended_cache_prefixes(test.name))
        yield test


@contextmanager
def _extended_cache_prefixes(suffix: str) -> Iterator[None]:
    # Not `override_settings`, whose blocks must nest: pytest-django's fixture `settings` may end
    # its own later, and would bring this one back for all following tests.
    entries: list[dict[str, Any]] = list(settings.CACHES.values())
    prefixes = [entry.get("KEY_PREFIX", "") for entry in entries]

    def assign(values: list[Any], *, enter: bool) -> None:
        for entry, value in zip(entries, values, strict=True):
            entry["KEY_PREFIX"] = value
        setting_changed.send(sender=None, setting="CACHES", value=settings.CACHES, enter=enter)

    try:
        assign([_extended(prefix, suffix) for prefix in prefixes], enter=True)
        yield
    finally:
        assign(prefixes, enter=False)


def _extended(prefix: object, suffix: str) -> object:
    """A prefix that is no str may depend on the current tenant, so it stays lazy."""
    return prefix + suffix if type(prefix) is str else format_lazy("{}{}", prefix, suffix)


@contextmanager
def isolated_databases() -> Iterator[None]:
    """Free the locks of database stores afterwards. Django resets their counters and queues."""
    stores = [store for store in conf.current().stores.values() if store.backend == DATABASE]
    for store in stores:
        # Django raises its own error here if the test may not use this database. Concord's
        # connections would otherwise reach the development database.
        connections[store.using].ensure_connection()
    try:
        yield
    finally:
        for store in stores:
            _free_locks(store)


def _free_locks(store: StoreSettings) -> None:
    """Locks are outside the test's transaction, so its rollback does not free them."""
    if registry.vendor_of(store) == "postgresql":
        pool = Pool(store.using, store=store.alias)
        try:
            pool.run(DELETE_LOCKS, (), deadline_ms=DEADLINE_MS)
        finally:
            pool.drop()
    elif registry.sidecar_path(store).exists():
        sidecar = sidecar_of(store)
        with sidecar.transaction(DEADLINE_MS) as db:
            db.execute("DELETE FROM claim")
            db.execute("DELETE FROM answer")
        sidecar.close()


def _delete_data(test: Namespace) -> None:
    with ExitStack() as steps:  # one server that is down does not keep the others from cleanup
        for redis in list(test.redis_stores):
            steps.callback(_delete_keys, redis, test)
        for zookeeper in list(test.zookeeper_stores):
            steps.callback(_delete_tree, zookeeper, f"{zookeeper.root}/concord-{test.name}")
        for alias in {alias for alias, _ in test.rabbitmq_queues} & set(conf.current().stores):
            steps.callback(_delete_queues, alias, test)


def _delete_keys(store: RedisStore, test: Namespace) -> None:
    for page in store.keys(f"*{test.name}*"):
        store.pipeline([("UNLINK", key) for key in page], deadline_ms=DEADLINE_MS)


def _delete_tree(store: "ZooKeeperStore", top: str) -> None:
    from coordination.connections.zookeeper_requests import Children, Commit, Delete

    paths: list[str] = []
    level = [top]
    while level:
        paths += level
        replies = store.ask(*map(Children, level), deadline_ms=DEADLINE_MS)
        level = [
            f"{parent}/{child}"
            for parent, reply in zip(level, replies, strict=True)
            if not isinstance(reply, Exception)  # a container node can vanish at any time
            for child in reply[0]
        ]
    store.ask(*(Commit([Delete(path)]) for path in reversed(paths)), deadline_ms=DEADLINE_MS)


def _delete_queues(alias: str, test: Namespace) -> None:
    from coordination.connections import namespace_rabbitmq

    namespace_rabbitmq.delete(
        registry.rabbitmq_store(alias),
        queues=[name for store, name in test.rabbitmq_queues if store == alias],
        exchanges=[name for store, name in test.rabbitmq_exchanges if store == alias],
    )
