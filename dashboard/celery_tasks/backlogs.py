"""Reads which Celery queues have waiting tasks, from the rows of every database."""

from __future__ import annotations

from typing import NamedTuple

from coordination.celery_outbox.core import backlogs
from coordination.celery_outbox.core.backlogs import QueueBacklog
from coordination.celery_outbox.operator.databases import now_us
from coordination.celery_outbox.operator.waiting_tasks import read_backlogs

from .table import read_each


class CeleryBacklogs(NamedTuple):
    """The backlog of each queue, without the tasks of the `unreadable` databases."""

    queues: dict[str, QueueBacklog]
    unreadable: list[str]


def read_waiting() -> CeleryBacklogs:
    """Read the backlogs. Raises QueryTimeoutError."""
    results = read_each(lambda using: read_backlogs(using, now_us(using)))
    return CeleryBacklogs(backlogs.add_up(results.found.values()), list(results.errors))
