"""Shortens the inbox records of `@once` tasks that have ended, and prunes the expired ones.

A record is first kept for over a year, because a task that was cut off can return at any time.
"""

import logging
from typing import Any, Final
from uuid import UUID

from celery import signals

from coordination import runtime
from coordination.connections.database_errors import DATABASE_ERRORS
from coordination.queues.inbox.retention import INTERVAL_S, InboxRetention
from coordination.runtime import clock

logger = logging.getLogger(__name__)

_NOTE: Final = "_concord_once_record"

_retentions: dict[str, InboxRetention] = {}
_step_at: dict[str, float] = {}
runtime.register(after_fork=_retentions.clear)


def shorten_after_task(request: Any, key: UUID, *, using: str) -> None:
    """Let a committed record expire after `OP_ID_TTL`, once Celery has sent the successors."""
    setattr(request, _NOTE, (using, key))


def step_if_due(using: str) -> None:
    """Maintain the inbox between two tasks. A thread would not survive a pool's short processes."""
    now = clock.monotonic()
    if now >= _step_at.setdefault(using, now + INTERVAL_S):
        _step_at[using] = now + INTERVAL_S
        _step(using)


@signals.task_postrun.connect(dispatch_uid=__name__)
def _on_task_end(task: Any, **_: Any) -> None:
    if (note := vars(task.request).pop(_NOTE, None)) is not None:
        using, key = note
        _retentions.setdefault(using, InboxRetention(using)).add([key])


@signals.worker_process_shutdown.connect(dispatch_uid=__name__)
@signals.worker_shutdown.connect(dispatch_uid=__name__)
def _on_shutdown(**_: Any) -> None:
    for using in list(_retentions):
        _step(using)


def _step(using: str) -> None:
    # Taking the object keeps other threads from it. After an error, the records only stay longer.
    if (retention := _retentions.pop(using, None)) is not None:
        try:
            retention.step()
        except DATABASE_ERRORS as error:
            logger.warning("Could not prune the inbox of %r: %s", using, error)
