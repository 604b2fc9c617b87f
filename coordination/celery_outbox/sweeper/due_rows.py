"""Advances the rows of one database whose time has come."""

import logging
from typing import Final

from coordination.celery_outbox.sweeper import saved_rows, surroundings
from coordination.celery_outbox.sweeper.repository import DueMessages
from coordination.celery_outbox.sweeper.vanished_messages import QueueCheck
from coordination.celery_outbox.worker import broker_reports
from coordination.connections import celery_addresses
from coordination.exceptions import CoordinationError
from coordination.runtime import clock

logger = logging.getLogger(__name__)

CHECK_S: Final = 2.0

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
    brokers = ["", celery_addresses.of_app(surroundings.projects_app())]
    sent = saved_rows.send(using, batch_size=batch_size, brokers=brokers, due_after_us=0)
    return max(sent, rows.prune())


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
