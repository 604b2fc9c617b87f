"""Give each test its own data on every store, and delete that data afterwards."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING, Any

from django.conf import settings
from django.core.signals import setting_changed
from django.db import connections
from django.utils.text import format_lazy

from coordination import conf, registry
from coordination.connections import per_test_namespace
from coordination.connections.per_test_namespace import Namespace
from coordination.connections.postgresql.pool import PostgreSQLPool
from coordination.connections.redis.store import RedisStore
from coordination.exceptions import StoreUnavailable
from coordination.kernel.settings.values import DATABASE, REDIS, StoreSettings
from coordination.locks.stores.sqlite.sidecar import sidecar_of

if TYPE_CHECKING:
    from coordination.connections.zookeeper.store import ZooKeeperStore

DEADLINE_MS = 30_000
DELETE_LOCKS = """
WITH claims AS (DELETE FROM concord_lock_claim), answers AS (DELETE FROM concord_lock_answer)
UPDATE concord_lock SET sole = '' WHERE sole IS DISTINCT FROM ''
"""


@contextmanager
def isolated_servers() -> Iterator[Namespace]:
    """Give the block its own namespace on Redis, ZooKeeper and RabbitMQ, and its own cache prefix.

    Yield the namespace, and delete its data when the block exits.
    """
    outer, test = per_test_namespace.current, Namespace()
    with ExitStack() as cleanup:
        cleanup.callback(_delete_data, test)
        cleanup.callback(per_test_namespace.switch, outer)
        cleanup.callback(_end_zookeeper_sessions, test)
        per_test_namespace.switch(test)
        cleanup.enter_context(_extended_cache_prefixes(test.name))
        yield test


def _end_zookeeper_sessions(test: Namespace) -> None:
    """Close the test's ZooKeeper sessions, which releases the locks that it still holds.

    Renewing those locks would otherwise create nodes outside the test's namespace.
    """
    test.has_ended = True
    for store in list(test.zookeeper_stores):
        store.close()


@contextmanager
def _extended_cache_prefixes(suffix: str) -> Iterator[None]:
    # Avoid `override_settings`, whose blocks must nest. pytest-django's `settings` fixture may exit
    # later, which would restore this override for all following tests.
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
    """Append a suffix to a cache's KEY_PREFIX.

    A prefix that is not a plain str may be a lazy string that depends on the current tenant. The
    result is then a lazy string too.
    """
    return prefix + suffix if type(prefix) is str else format_lazy("{}{}", prefix, suffix)


@contextmanager
def isolated_databases() -> Iterator[None]:
    """Release all locks in the database stores when the block exits.

    Counters and queues need no cleanup, because Django's test classes reset their tables.
    """
    stores = [store for store in conf.current().stores.values() if store.backend == DATABASE]
    for store in stores:
        # Django raises its own error here, before the test, if it may not use this database.
        connections[store.using].ensure_connection()
    try:
        yield
    finally:
        for store in stores:
            _free_locks(store)


def _free_locks(store: StoreSettings) -> None:
    """Release all locks in one database store.

    Locks are written outside the test's transaction, so its rollback does not release them.
    """
    if registry.vendor_of(store) == "postgresql":
        PostgreSQLPool(store.using, store=store.alias).rows(DELETE_LOCKS, deadline_ms=DEADLINE_MS)
    elif registry.sidecar_path(store).exists():
        sidecar = sidecar_of(store)
        with sidecar.transaction(DEADLINE_MS) as db:
            db.execute("DELETE FROM claim")
            db.execute("DELETE FROM answer")
        sidecar.close()


def _delete_data(test: Namespace) -> None:
    with ExitStack() as steps:  # one unreachable server must not stop the other cleanups
        for redis in list(test.redis_stores):
            steps.callback(_delete_keys, redis, test)
        for zookeeper in list(test.zookeeper_stores):
            steps.callback(_delete_tree, zookeeper, f"{zookeeper.root}/concord-{test.name}")
        for alias in {alias for alias, _ in test.rabbitmq_queues} & set(conf.current().stores):
            steps.callback(_delete_queues, alias, test)


def _delete_keys(store: RedisStore, test: Namespace) -> None:
    try:
        for page in store.keys(f"*{test.name}*"):
            store.pipeline([("UNLINK", key) for key in page], deadline_ms=DEADLINE_MS)
    except StoreUnavailable:
        # A background thread, such as the renewal of a lock that an earlier test left, can use a
        # store of that test's settings. Its server may be gone, which is not this test's failure.
        if _is_configured(store):
            raise


def _is_configured(store: RedisStore) -> bool:
    current = conf.current().stores.get(store.alias)
    if current is None or current.backend != REDIS:
        return False
    return registry.redis_store(store.alias).address == store.address


def _delete_tree(store: ZooKeeperStore, top: str) -> None:
    from coordination.connections.zookeeper.namespace_cleanup import delete_tree

    delete_tree(store, top)


def _delete_queues(alias: str, test: Namespace) -> None:
    from coordination.connections.rabbitmq import namespace_cleanup

    namespace_cleanup.delete(
        registry.rabbitmq_store(alias),
        queues=[name for store, name in test.rabbitmq_queues if store == alias],
        exchanges=[name for store, name in test.rabbitmq_exchanges if store == alias],
    )
