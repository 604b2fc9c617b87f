"""Re-encrypts the messages that wait in an outbox."""

from functools import partial
from typing import Final

from coordination.connections.django_db.orm_isolation import retry_read_committed
from coordination.connections.django_db.replicas import is_replica
from coordination.queues.outbox.relay import has_outbox
from coordination.queues.outbox.tables import OutboxMessage
from coordination.queues.stores.message_reencryption import MessageRewrite
from coordination.security.reencryption import ScannedBatch

PAGE_SIZE: Final = 100


def scan_outbox(using: str, cursor: str | None, rewrite: bool) -> ScannedBatch:
    """Count one page of outbox messages by encryption key. With `rewrite`, re-encrypt them."""
    batch = ScannedBatch()
    if is_replica(using) or not has_outbox(using):
        return batch
    rows = OutboxMessage.objects.using(using)
    page = list(rows.filter(id__gt=int(cursor or 0)).order_by("id")[:PAGE_SIZE])
    for row in page:
        change = MessageRewrite(batch, row.queue)
        headers, body = change.message(row.message, row.outgoing["headers"], row.outgoing["body"])
        # Only re-encryption changes `outgoing`, so the row's existence is the whole condition.
        outgoing = row.outgoing | {"headers": headers, "body": body}
        save = partial(rows.filter(id=row.id).update, outgoing=outgoing)
        is_due = rewrite and change.has_changes
        change.count(is_saved=is_due and retry_read_committed(save, using=using) == 1)
    if len(page) == PAGE_SIZE:
        batch.cursor = str(page[-1].id)
    return batch
