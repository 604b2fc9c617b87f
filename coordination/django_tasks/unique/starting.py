"""The worker's side of a unique task: start it only once no caller holds it."""

from functools import partial
from typing import Final

from coordination import conf
from coordination.django_tasks.database_retry import retry_during_outage
from coordination.django_tasks.framework import InvalidTask
from coordination.django_tasks.message_body import ENCODED, UNIQUE
from coordination.django_tasks.remote_results import REPLY_TO
from coordination.django_tasks.tables import TaskRow
from coordination.django_tasks.unique.repository import UniqueRepository
from coordination.queues.client.attempt import HandlerAttempt
from coordination.queues.core.resent_ids import original_of
from coordination.runtime import clock

HELD_DELAY_MS: Final = 250
PRUNE_INTERVAL_S: Final = 60

_next_prune_at: dict[str, float] = {}
"""By database. Only unique tasks prune, so that a project without any pays nothing."""


def postpone_if_held(attempt: HandlerAttempt, *, using: str) -> bool:
    """Close a unique task to further callers. Put it back and return True if one still holds it."""
    delivery = attempt.delivery
    if UNIQUE not in delivery.body:
        return False
    close = partial(_close, UniqueRepository(using), original_of(delivery.id))
    is_held = retry_during_outage(close, using=using)
    if is_held:
        # With a reason, the release would be logged as a fault and count towards a stall.
        attempt.postpone("", delay_ms=HELD_DELAY_MS)
    return is_held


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


def _close(repository: UniqueRepository, task_id: str) -> bool:
    now = clock.monotonic()
    if now >= _next_prune_at.get(repository.using, now):
        _next_prune_at[repository.using] = now + PRUNE_INTERVAL_S
        if repository.prune():
            _next_prune_at[repository.using] = now
    repository.delete_keys([task_id])
    return repository.is_held(task_id)
