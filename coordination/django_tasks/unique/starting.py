"""The worker's side of a unique task: start it only once no caller holds it."""

import logging
from functools import partial
from typing import Final

from coordination import conf
from coordination.connections.database_errors import DATABASE_ERRORS
from coordination.django_tasks.database_retry import retry_during_outage
from coordination.django_tasks.framework import InvalidTask
from coordination.django_tasks.message_body import ENCODED, UNIQUE
from coordination.django_tasks.remote_results import REPLY_TO
from coordination.django_tasks.tables import TaskRow
from coordination.django_tasks.unique.repository import KeyRepository
from coordination.queues.client.attempt import HandlerAttempt
from coordination.queues.core.resent_ids import original_of
from coordination.runtime import clock

logger = logging.getLogger(__name__)

HELD_DELAY_MS: Final = 250
PRUNE_INTERVAL_S: Final = 60

_next_prune_at: dict[str, float] = {}
"""By database. Only unique tasks prune, so that a project without any pays nothing."""


def postpone_if_held(attempt: HandlerAttempt, *, using: str) -> bool:
    """Close a unique task to further callers. Put it back and return True if one still holds it.

    Call this before the task's row is marked as running, and again afterwards. A key can appear in
    between, as when a worker that has lost the message postpones the task.
    """
    delivery = attempt.delivery
    if UNIQUE not in delivery.body:
        return False
    prune_keys_if_due(using)
    close = partial(KeyRepository(using).delete_or_close, original_of(delivery.id))
    is_free = retry_during_outage(close, using=using)
    if not is_free:
        # With a reason, the release would be logged as a fault and count towards a stall.
        attempt.postpone("", delay_ms=HELD_DELAY_MS)
    return not is_free


def reopen_if_unstarted(row: TaskRow, *, using: str) -> None:
    """Let callers join a unique task again, if the start of its first attempt was undone."""
    if UNIQUE not in row.call or row.started_at is not None or row.retries:
        return
    try:
        retry_during_outage(partial(KeyRepository(using).insert, row.pk, row.call), using=using)
    except DATABASE_ERRORS as error:  # callers then enqueue another task
        logger.warning("Could not restore the unique key of task %s: %s", row.pk, error)


def error_if_remote(row: TaskRow) -> InvalidTask | None:
    """Return an error if the task's callers could still join it, unaware that it has started."""
    if UNIQUE not in row.call or REPLY_TO not in row.call or row.retries:
        return None
    return InvalidTask(
        f"Node {conf.current().node!r} did not run the unique task "
        f"{row.call['task'].removesuffix(ENCODED)}. A unique task needs a worker that shares its "
        "sender's database of results, or a caller could join it after its start. Remove unique= "
        "from its @task_options, or move it to a queue that only the sender's workers serve."
    )


def prune_keys_if_due(using: str) -> None:
    """Delete a batch of expired keys, once in `PRUNE_INTERVAL_S` unless more are left."""
    now = clock.monotonic()
    if now >= _next_prune_at.get(using, now):
        _next_prune_at[using] = now + PRUNE_INTERVAL_S
        if retry_during_outage(KeyRepository(using).prune, using=using):
            _next_prune_at[using] = now
