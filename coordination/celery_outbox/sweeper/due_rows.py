"""Advances the rows of one database whose time has come."""

import logging
from typing import Any, Final

from coordination.celery_outbox import payloads
from coordination.celery_outbox.outgoing import OutgoingTask
from coordination.celery_outbox.sending import publishing
from coordination.celery_outbox.sending.repository import SavedMessages
from coordination.celery_outbox.sweeper import surroundings
from coordination.celery_outbox.sweeper.repository import DueMessages
from coordination.celery_outbox.sweeper.vanished_messages import QueueCheck
from coordination.celery_outbox.worker import broker_reports
from coordination.exceptions import CoordinationError, DecryptionFailed
from coordination.runtime import clock

logger = logging.getLogger(__name__)

CHECK_S: Final = 2.0
UNREADABLE_RETRY_S: Final = 30.0

_check_at: dict[str, float] = {}


def sweep(using: str, *, batch_size: int) -> int:
    """Find lost messages, send a batch of saved ones and prune. Return the largest batch's size."""
    rows = DueMessages(using)
    if clock.monotonic() >= _check_at.get(using, 0.0):
        try:
            _find_lost(rows)
        except CoordinationError as error:  # the heartbeats' store must not hold up sending
            logger.warning("Could not search for lost Celery tasks in %r: %s", using, error)
        _check_at[using] = clock.monotonic() + CHECK_S
    return max(_send(SavedMessages(using), batch_size), rows.prune())


def _find_lost(rows: DueMessages) -> None:
    now_us = rows.now_us()
    if not rows.has_overdue(now_us):
        return
    if not broker_reports.apply_all(surroundings.projects_app(), rows.using):
        return  # a later report may account for a silent run
    resent, lost = rows.expire_runs(now_us)
    if resent or lost:
        logger.warning(
            "Workers have stopped during Celery tasks: %d are sent again, and %d are lost.",
            resent,
            lost,
        )
    if waiting := rows.waiting_queues(now_us):
        seen = surroundings.read(waiting)
        for queue, priorities in waiting.items():
            QueueCheck(rows, queue, priorities, seen, now_us).run()


def _send(rows: SavedMessages, batch_size: int) -> int:
    if not (ids := rows.due(limit=batch_size)):
        return 0
    app: Any = surroundings.projects_app()
    leased_at, tasks = clock.monotonic(), []
    taken = rows.take(ids, "created_us, id, task, queue, payload")
    for _, id_, name, queue, payload in sorted(taken, key=lambda row: row[0]):
        try:
            message = payloads.from_payload(payload, id_)
        except (DecryptionFailed, ValueError, TypeError) as error:
            logger.warning("The Celery task %s stays in the outbox: %s", name, error)
            rows.postpone([id_], error, delay_s=UNREADABLE_RETRY_S)
        else:
            tasks.append(OutgoingTask(app=app, name=name, message=message, queue=queue, id=id_))
    return len(ids) if publishing.publish_leased(rows, tasks, leased_at=leased_at) else 0
