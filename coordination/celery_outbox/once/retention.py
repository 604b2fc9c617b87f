"""Shortens the inbox records of `@once` tasks that have ended, and prunes the expired ones.

A record is first kept for over a year, because a task that was cut off can return at any time. If
the message has a row, the worker's main process shortens the record once it has saved the ending.
"""

import logging
import math
from collections import deque
from contextlib import suppress
from typing import Any, Final
from uuid import UUID

from celery import signals

from coordination import runtime
from coordination.celery_outbox.message_runs import OnceRecord, current_run
from coordination.connections.database_errors import DATABASE_ERRORS
from coordination.connections.django_db.lifecycle import reconnect_after
from coordination.queues.inbox import pruning, repository
from coordination.queues.inbox.repository import BATCH_SIZE
from coordination.queues.inbox.retention import INTERVAL_S, PRUNE_BATCHES
from coordination.runtime import clock

logger = logging.getLogger(__name__)

_NOTE: Final = "_concord_once_record"

_ended: dict[str, deque[UUID]] = {}
"""The records to shorten in each database. They stay here only while that database is down."""
_prune_at: dict[str, float] = {}
runtime.register(after_fork=_ended.clear)


def shorten_after_task(request: Any, record: OnceRecord) -> None:
    """Let a committed record expire after `OP_ID_TTL`, once Celery has sent the successors."""
    run = current_run.get()
    if run is not None and run.row_id is not None:
        run.once_record = record
        setattr(request, _NOTE, (record.using, []))
    else:
        setattr(request, _NOTE, (record.using, [record.key]))


# The first signal comes before Celery closes the task's connection, but not after `Ignore`.
@signals.task_success.connect(dispatch_uid=__name__)
@signals.task_postrun.connect(dispatch_uid=__name__)
def _on_task_end(sender: Any, **_: Any) -> None:
    if (note := vars(sender.request).pop(_NOTE, None)) is not None:
        using, keys = note
        _ended.setdefault(using, deque()).extend(keys)
        _maintain(using)


@signals.worker_process_shutdown.connect(dispatch_uid=__name__)
@signals.worker_shutdown.connect(dispatch_uid=__name__)
def _on_shutdown(**_: Any) -> None:
    for using, keys in list(_ended.items()):
        if keys:
            _maintain(using)


def _maintain(using: str) -> None:
    """Maintain the inbox between two tasks. A thread would not survive a pool's short processes."""
    try:
        with repository.brief_session(using):
            _shorten_ended(using)
            _prune_if_due(using)
    except DATABASE_ERRORS as error:
        logger.warning("Could not prune the inbox of %r: %s", using, error)
        reconnect_after(error, using=using)


def _shorten_ended(using: str) -> None:
    ended = _ended[using]
    while ended:
        keys: list[UUID] = []
        with suppress(IndexError):  # other threads take keys too
            while len(keys) < BATCH_SIZE:
                keys.append(ended.popleft())
        try:
            repository.shorten_in_session(keys, using=using)
        except BaseException:
            ended.extend(keys)
            raise


def _prune_if_due(using: str) -> None:
    """Delete expired records, because the site may have no sweeper."""
    now = clock.monotonic()
    if now >= _prune_at.get(using, -math.inf):
        _prune_at[using] = now + INTERVAL_S
        for _ in range(PRUNE_BATCHES):
            if pruning.step(using) < BATCH_SIZE:
                break
