"""Sends the saved rows that no caller is sending."""

import logging
from collections.abc import Sequence
from typing import Final

from coordination.celery_outbox import payloads
from coordination.celery_outbox.outgoing import OutgoingTask
from coordination.celery_outbox.sending import publishing
from coordination.celery_outbox.sending.repository import SavedMessages
from coordination.celery_outbox.sweeper import surroundings
from coordination.connections import celery_addresses
from coordination.exceptions import DecryptionFailed
from coordination.runtime import clock

logger = logging.getLogger(__name__)

UNREADABLE_RETRY_S: Final = 30.0


def send(using: str, *, batch_size: int, brokers: Sequence[str], due_after_us: int) -> int:
    """Send a batch of the due rows that were made for `brokers`, and return its size.

    Rows that were due by `due_after_us` are skipped, unless that is 0. Returns 0 in an outage of
    the broker. Raises `DATABASE_ERRORS`.
    """
    rows = SavedMessages(using)
    if not (ids := rows.due(limit=batch_size, brokers=brokers, after_us=due_after_us)):
        return 0
    app = surroundings.projects_app()
    leased_at, tasks = clock.monotonic(), []
    columns = "created_us, id, task, queue, payload"
    taken = rows.take(ids, columns, broker=celery_addresses.of_app(app))
    for _, id_, name, queue, payload in sorted(taken, key=lambda row: row[0]):
        try:
            message = payloads.from_payload(payload, id_)
        except (DecryptionFailed, ValueError, TypeError) as error:
            logger.warning("The Celery task %s stays in the outbox: %s", name, error)
            rows.postpone([id_], error, delay_s=UNREADABLE_RETRY_S)
        else:
            tasks.append(OutgoingTask(app=app, name=name, message=message, queue=queue, id=id_))
    return len(ids) if publishing.publish_leased(rows, tasks, leased_at=leased_at) else 0
