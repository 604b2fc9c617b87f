"""Publishes committed messages. After any error, they stay saved for the sweeper."""

import logging
import math
from collections.abc import Sequence
from functools import partial
from typing import Final

from coordination.celery_outbox.core.states import LEASE_S
from coordination.celery_outbox.outgoing import OutgoingTask
from coordination.celery_outbox.sending.repository import SavedMessages
from coordination.connections import celery_broker
from coordination.connections.database_errors import DATABASE_ERRORS
from coordination.exceptions import CoordinationError, Unroutable
from coordination.failpoints import hit
from coordination.runtime import clock, deadlines

logger = logging.getLogger(__name__)

BATCH_SIZE: Final = 100
PAUSE_S: Final = 5.0
"""For how long callers leave sending to the sweeper, once the broker has failed."""
PROBE_S: Final = 0.25
"""How long a caller then waits for the broker, until that has answered again."""
RETRY_S: Final = 1.0
REFUSED_RETRY_S: Final = 5.0

_paused_until = 0.0
"""0 unless the broker has failed the last caller."""


def publish_leased(
    rows: SavedMessages, tasks: Sequence[OutgoingTask], *, leased_at: float, is_probe: bool = False
) -> bool:
    """Publish messages in order, while their lease lasts. Return False in a broker outage.

    With `is_probe`, the broker has only `PROBE_S` for the first message.
    """
    last_start = leased_at + LEASE_S - celery_broker.TIMEOUT_S - 1
    sent: list[OutgoingTask] = []
    try:
        for number, task in enumerate(tasks):
            if clock.monotonic() > last_start:
                break
            until = clock.monotonic() + PROBE_S if is_probe and number == 0 else math.inf
            try:
                deadlines.run(partial(task.publish, row_in=rows.using), until=until)
            except CoordinationError as error:
                logger.warning("The Celery task %s stays in the outbox: %s", task.name, error)
                # It waits longer than the others, in case the message itself is the cause.
                rows.postpone([task.id], error, delay_s=REFUSED_RETRY_S)
                if not isinstance(error, Unroutable):
                    rows.postpone([each.id for each in tasks[number + 1 :]], error, delay_s=RETRY_S)
                    return False
            else:
                sent.append(task)
                hit("celery.published")
    finally:
        rows.mark_sent(sent)
    return True


def publish_as_caller(using: str, tasks: Sequence[OutgoingTask], *, is_committed: bool) -> None:
    """Publish those of the messages whose rows are committed. Never raises for an outage."""
    global _paused_until  # noqa: PLW0603
    rows = SavedMessages(using)
    try:
        for start in range(0, len(tasks), BATCH_SIZE):
            batch, now = tasks[start : start + BATCH_SIZE], clock.monotonic()
            if now < _paused_until:
                return
            leased_at = now
            if not is_committed:
                batch, leased_at = _committed_and_leased(rows, batch)
            if not publish_leased(rows, batch, leased_at=leased_at, is_probe=bool(_paused_until)):
                _paused_until = clock.monotonic() + PAUSE_S
            elif batch:
                _paused_until = 0.0
    except DATABASE_ERRORS as error:
        logger.warning("Celery tasks in the outbox of %r are left to the sweeper: %s", using, error)


def _committed_and_leased(
    rows: SavedMessages, tasks: Sequence[OutgoingTask]
) -> tuple[list[OutgoingTask], float]:
    """Return those of the messages that this caller may publish, and the start of their lease."""
    ids, now = [task.id for task in tasks], clock.monotonic()
    leased_at = min(task.leased_at for task in tasks)
    if now - leased_at < LEASE_S / 10:
        own = rows.untouched(ids)  # which spares the server a write
    else:
        own, leased_at = {id_ for (id_,) in rows.take(ids)}, now
    return [task for task in tasks if task.id in own], leased_at
