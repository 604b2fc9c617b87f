"""Lists the places that hold encrypted queue messages, for `concord reencrypt`."""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, cast

from django.db import connections

from coordination import conf, registry
from coordination.connections.django_db.introspection import has_table
from coordination.exceptions import NotSupportedByStore
from coordination.kernel.settings.values import RABBITMQ
from coordination.queues.outbox.reencryption import scan_outbox
from coordination.queues.stores import move_permits, sql_reencryption
from coordination.queues.stores.backends import queue_store
from coordination.queues.stores.protocol import QueueStore
from coordination.queues.stores.redis.reencryption import RedisMessageScanner
from coordination.queues.stores.redis.store import RedisQueues
from coordination.queues.stores.tables import QueueMessage
from coordination.security import encryption
from coordination.security.reencryption import ScannedBatch, ValueLocation

if TYPE_CHECKING:
    from coordination.queues.stores.rabbitmq.store import RabbitMQQueues

Scan = Callable[[str | None, bool], ScannedBatch]


def locations() -> list[ValueLocation]:
    """Return the outboxes and stores that `concord reencrypt` scans for messages. Does no I/O.

    Scan them in the order returned, because messages move from the outboxes to the stores.
    """
    scans: dict[str, Scan] = {
        f"outbox in database {using}": partial(scan_outbox, using) for using in connections.settings
    }
    for alias in conf.current().stores:
        with suppress(NotSupportedByStore):
            store = queue_store(alias)
            scans[f"queues in store {alias}"] = partial(_if_migrated, store, _message_scan(store))
            permits = partial(_scan_permits, store)
            scans[f"move permits in store {alias}"] = partial(_if_migrated, store, permits)
    stores = conf.current().stores.values()
    opaque = {f"queues in store {each.alias}" for each in stores if each.backend == RABBITMQ}
    return [
        ValueLocation(name=name, scan=scan, is_sampled=name not in opaque)
        for name, scan in scans.items()
    ]


def _message_scan(store: QueueStore) -> Scan:
    if store.database is not None:
        return partial(sql_reencryption.scan_messages, store.database)
    if isinstance(store, RedisQueues):
        return RedisMessageScanner(store, registry.redis_store(store.alias)).scan
    broker = cast("RabbitMQQueues", store)
    return lambda _cursor, _rewrite: ScannedBatch(uninspected=broker.count_possible_messages())


def _if_migrated(store: QueueStore, scan: Scan, cursor: str | None, rewrite: bool) -> ScannedBatch:
    if store.database is not None and not has_table(store.database, QueueMessage._meta.db_table):
        return ScannedBatch()
    return scan(cursor, rewrite)


def _scan_permits(store: QueueStore, _cursor: str | None, rewrite: bool) -> ScannedBatch:
    """Count the store's move permits by encryption key. With `rewrite`, re-encrypt them.

    A permit lets encrypted messages move between two queues. There is at most one for each pair of
    queues, so all are handled in one batch.
    """
    batch, current = ScannedBatch(), encryption.current_key_id()
    if current is None:
        return batch  # permits matter only to encrypted messages, which are counted themselves
    for target in store.permit_targets():
        for source, permit in store.permits(target).items():
            if not move_permits.is_valid(permit, source, target):
                continue
            key_id = encryption.key_id_of_text(permit)
            if rewrite and key_id != current:
                move_permits.permit_move(store, source, target)
                key_id = current
                batch.rewritten += 1
            batch.by_key[key_id] += 1
    return batch
