"""Writes messages to the outbox in the caller's transaction, to be relayed after the commit."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from django.db import IntegrityError, connections, transaction
from django.db.models.functions import Now

from coordination.connections.django_db import transaction_events
from coordination.connections.django_db.deadlines import statement_deadline, translate_timeouts
from coordination.exceptions import NotSupportedByStore
from coordination.queues.core import op_id_digests
from coordination.queues.core.types import OutgoingMessage
from coordination.queues.outbox import relay
from coordination.queues.outbox.relay import has_outbox
from coordination.queues.outbox.tables import OutboxMessage
from coordination.queues.stores.protocol import QueueStore
from coordination.routers import migrate_advice

INSERT_TRIES = 3


def write(
    name: str,
    given: Mapping[str, Any],
    batch: Sequence[OutgoingMessage],
    *,
    op: str,
    digest: str,
    store: QueueStore,
    using: str,
) -> list[str]:
    """Write `batch` to the outbox of the database `using`, and return the message ids.

    The messages are relayed to the queue `name` after the commit. `given` holds the `Declaration`
    fields that the caller passed to `queue()`. If the caller supplied the op id, `digest` is the
    batch's hash, and repeating the call in another transaction writes nothing.

    Raises InvalidArgument if the op id was used for different messages, and NotSupportedByStore if
    the database has no outbox table.
    """
    written = _PendingRows(op, using)
    rows = [
        OutboxMessage(
            op=op,
            number=number,
            size=len(batch),
            content=digest,
            message=each.id,
            store=store.alias,
            queue=name,
            group=each.group,
            given=dict(given),
            outgoing=each._asdict(),
        )
        for number, each in enumerate(batch)
    ]
    is_new = _insert(rows, using=using)
    if is_new and (group := transaction_events.group_of(connections[using])) is not None:
        group.add_outbox_write(written)
    # If this fails, `concord sweep` relays the messages later.
    transaction.on_commit(written.relay, using=using, robust=True)
    return [each.id for each in batch]


@dataclass(slots=True)
class _PendingRows:
    """The rows of one publish call, and the database that has them."""

    op: str
    using: str

    def move_to(self, using: str) -> None:
        """Move the rows, unless a savepoint has undone them, to the end of another outbox."""
        with translate_timeouts(self.using):
            stored = OutboxMessage.objects.using(self.using).filter(op=self.op)
            rows = list(stored.order_by("number"))
            stored.delete()
        self.using = using
        for row in rows:
            row.pk = None
            row.due_at = Now()  # the servers' clocks may differ
        if rows:
            _insert(rows, using=using)

    def relay(self) -> None:
        """Publish the rows, after their commit."""
        with statement_deadline(self.using):
            relay.relay(self.using, self.op)


def _insert(rows: Sequence[OutboxMessage], *, using: str) -> bool:
    """Insert the rows of a publish call. Return False if its op id has already written them."""
    first, *others = rows
    with translate_timeouts(using):
        is_migrated = has_outbox(using)
    if not is_migrated:
        raise NotSupportedByStore(
            f"Database {using!r} has no concord_outbox table, which is needed to publish inside "
            f"atomic(). {migrate_advice(using)}",
            name=first.queue,
            store=first.store,
        )
    with translate_timeouts(using):
        if not _insert_first_row(first, using=using):
            return False
        for row in others:
            row.first = first.id
        OutboxMessage.objects.using(using).bulk_create(others)
    return True


def _insert_first_row(row: OutboxMessage, *, using: str) -> bool:
    """Insert the first outbox row of a publish call. Return False if a call with the same op id has
    already written its rows.
    """
    if not row.content:
        row.save(using=using, force_insert=True)
        return True
    for _ in range(INSERT_TRIES):
        try:
            with transaction.atomic(using=using):
                row.save(using=using, force_insert=True)
        except IntegrityError:
            existing = OutboxMessage.objects.using(using).filter(op=row.op, number=0).first()
            if existing is None:
                continue  # it was relayed meanwhile; the store will recognise the op id
            if existing.content != row.content:
                raise op_id_digests.op_id_reused(queue=row.queue, store=row.store) from None
            return False
        return True
    return False  # the row exists, but is newer than this REPEATABLE READ snapshot
