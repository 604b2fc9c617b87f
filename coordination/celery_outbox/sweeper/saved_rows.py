"""Sends the saved rows that no caller is sending."""

import logging
from collections.abc import Mapping, Sequence
from typing import Final

from coordination.celery_outbox import payloads
from coordination.celery_outbox.core.second_copies import SecondCopy
from coordination.celery_outbox.outgoing import OutgoingTask
from coordination.celery_outbox.sending import consumers
from coordination.celery_outbox.sending.consumers import ByQueue
from coordination.celery_outbox.sending.publishing import BATCH_BYTES, LeasedBatch
from coordination.celery_outbox.sending.repository import SavedMessages, TakenRow
from coordination.celery_outbox.sweeper import surroundings
from coordination.connections.celery import addresses as celery_addresses
from coordination.exceptions import DecryptionFailed
from coordination.runtime import clock

logger = logging.getLogger(__name__)

UNREADABLE_RETRY_S: Final = 30.0


def send(using: str, *, batch_size: int, brokers: Sequence[str], due_after_us: int) -> int:
    """Send a batch of the due rows that were made for `brokers`.

    Rows that were due by `due_after_us` are skipped, unless that is 0. Returns the batch's size,
    `batch_size` if its bytes have filled it, and 0 in an outage of the broker. Raises
    `DATABASE_ERRORS`.
    """
    rows = SavedMessages(using)
    if not (due := rows.due(limit=batch_size, brokers=brokers, after_us=due_after_us)):
        return 0
    sizes = payloads.first_that_fit(due, BATCH_BYTES)
    app = surroundings.projects_app()
    known = consumers.read(using, brokers)
    # A larger row is alone. It gets a second for each part, to be read and again to be published.
    extra_s = sum(sizes.values()) // BATCH_BYTES
    leased_at = clock.monotonic()
    taken = rows.take_due(
        list(sizes), broker=celery_addresses.of_app(app), extra_s=2 * extra_s, bytes_max=BATCH_BYTES
    )
    tasks = {}
    for row in taken:
        try:
            payload = rows.whole_payload(row.id, row.payload, sizes[row.id], BATCH_BYTES)
            message = payloads.from_payload(payload, row.id)
        except (DecryptionFailed, ValueError, TypeError) as error:
            logger.warning("The Celery task %s stays in the outbox: %s", row.task, error)
            rows.postpone([row.id], error, delay_s=UNREADABLE_RETRY_S + extra_s)
        else:
            tasks[row.id] = OutgoingTask(
                app=app, name=row.task, message=message, queue=row.queue, id=row.id
            )
    if unconfirmed := [row for row in taken if row.is_unconfirmed and row.id in tasks]:
        for row_id in _settle_unconfirmed(rows, unconfirmed, tasks, known):
            del tasks[row_id]
    if tasks:
        batch = LeasedBatch(rows, [*tasks.values()], known, leased_at=leased_at, extra_s=extra_s)
        if not batch.publish():
            return 0
    return len(due) if len(sizes) == len(due) else batch_size


def _settle_unconfirmed(
    rows: SavedMessages,
    unconfirmed: Sequence[TakenRow],
    tasks: Mapping[str, OutgoingTask],
    known: ByQueue | None,
) -> list[str]:
    """Hold the rows whose second copy could run. Return the ids that must not be sent."""
    if known is None:  # so decide when their lease has ended
        return [row.id for row in unconfirmed]
    repeatable, held = [], []
    for row in unconfirmed:
        if tasks[row.id].second_copy(known, age_us=row.age_us) is SecondCopy.DROPPED:
            repeatable.append(row.id)
        else:
            held.append(row.id)
    if repeatable:
        rows.count_copy(repeatable)
    if held:
        rows.hold(held)
        logger.warning(
            "%d Celery tasks are held: the broker may have them, and a second copy could run.",
            len(held),
        )
    return held
