"""Publishes messages directly, or as part of the database transaction that is open."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from django.db import connections

from coordination.connections.django_db import (
    atomic_blocks,
    stray_writes,
    testcase,
    transaction_events,
)
from coordination.exceptions import InvalidArgument
from coordination.kernel.reprs import short_repr
from coordination.queues.client.exactly_once import handler_database
from coordination.queues.client.message import check_batch_bytes
from coordination.queues.client.tracing import with_trace_context
from coordination.queues.core.types import Declaration, OutgoingMessage
from coordination.queues.outbox.writer import write
from coordination.queues.stores import publishing
from coordination.queues.stores.message_encryption import encrypt_batch
from coordination.queues.stores.protocol import QueueStore, StaleSnapshot


def publish(  # noqa: PLR0913
    store: QueueStore,
    declared: Callable[[], Declaration],
    batch: Sequence[OutgoingMessage],
    *,
    op: str,
    result_ttl_ms: int,
    digest: str,
    within: str | None,
    name: str,
    given: Mapping[str, Any],
) -> list[str]:
    """Publish a batch of messages atomically and return their ids.

    A message with a repeated `dedup_id` gets the id of the original. Raises the same errors as
    `QueueStore.publish`, and NotSupportedByStore if the store would forget the messages.

    Inside `atomic()`, the batch is published if and only if the transaction commits. If the store
    cannot join that transaction, the batch is written to the outbox table and relayed after the
    commit. The outbox rows hold the queue's `name` and `given` (the options passed to `queue()`),
    so writing them works even while the store is down.
    """
    check_batch_bytes(batch)
    using, batch = joined_database(within, store), encrypt_batch(with_trace_context(batch), name)
    if using is not None and not _can_join(store, using):
        if store.durability is not None:
            store.durability.verify_if_reachable()
        return write(name, given, batch, op=op, digest=digest, store=store, using=using)
    if store.durability is not None:
        store.durability.verify()
    queue, retry = declared(), using is None
    try:
        published = publishing.publish(
            store, queue, batch, op=op, result_ttl_ms=result_ttl_ms, digest=digest, retry=retry
        )
    except StaleSnapshot:
        # A participant in a worker cannot use the outbox, which needs on_commit().
        if using is None or not transaction_events.accepts_hooks(connections[using]):
            raise
        return write(name, given, batch, op=op, digest=digest, store=store, using=using)
    return [each.id for each in published]


def _can_join(store: QueueStore, using: str) -> bool:
    """Return whether the store itself may publish in the transaction that is open on `using`."""
    if using != store.database:
        return False
    group = transaction_events.group_of(connections[using])
    return group is None or group.claim_queues(using)


def joined_database(within: str | None, store: QueueStore) -> str | None:
    """Return the alias of the database whose open transaction must commit before the messages are
    published, or None to publish them at once.

    Raises TransactionManagementError if they would outlast the abort of a distributed transaction.
    """
    using = _open_database(within, store)
    stray_writes.require_joined(using, "This message or task")
    return using


def _open_database(within: str | None, store: QueueStore) -> str | None:
    open_blocks = atomic_blocks.open_aliases()
    if not open_blocks and (alias := handler_database.get()) is not None:
        raise InvalidArgument(
            f"This thread is outside the handler's transaction on {alias!r}, so the message would "
            "be published again with each attempt. In an async handler, use `await apublish()` "
            "or `aenqueue()`."
        )
    if within is not None and within not in open_blocks:
        if within in connections and testcase.is_open(within):
            return within
        raise InvalidArgument(
            f"within={short_repr(within)} names a database that has no open atomic() block in "
            "this thread. Publish inside atomic() on that database, or omit within=."
        )
    preferred = within or store.database
    if preferred is not None and preferred in open_blocks:
        open_blocks = [preferred]
    groups = {transaction_events.of(connections[alias]).group for alias in open_blocks}
    if len(groups) == 1 and (group := groups.pop()) is not None:
        return group.database_for_messages(preferred)
    if len(open_blocks) > 1:
        raise InvalidArgument(
            f"atomic() is open on several databases ({', '.join(sorted(open_blocks))}). Pass "
            "within= to name the one whose commit should publish the messages."
        )
    return open_blocks[0] if open_blocks else None
