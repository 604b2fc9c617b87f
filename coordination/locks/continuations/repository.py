"""Database access for Celery tasks that wait for a lock (continuations).

Each state change is a compare-and-set on one row.
"""

from collections.abc import Sequence
from datetime import timedelta
from typing import Any

from django.db import connections, models
from django.db.models import F, Q
from django.db.models.functions import Now

from coordination import conf
from coordination.connections.django_db.orm_isolation import read_committed, retry_read_committed
from coordination.exceptions import NotSupportedByStore
from coordination.locks.continuations.tables import Continuation
from coordination.locks.continuations.types import ContinuationState

ATTEMPTS_MAX = 5
CLAIM_TTL_S = 5.0
"""How long a waiting task stays assigned to the scheduler that polls the lock store for it.

The scheduler renews the assignment by calling `claim()`. If it stops, another scheduler takes over.
"""
RESEND_S = 10.0
"""How long a continuation's Celery message may stay marked as unsent before it is sent again."""
RETENTION_DAYS = 7
"""How many days the row of a finished continuation (a task that waited for a lock) is kept."""
CLAIM_DUE = """
SELECT least(now(), created_at) FROM concord_continuation WHERE state IN ('waiting', 'granted')
ORDER BY created_at LIMIT 1"""
"""Selects a past time while there are rows that `claim` may have to take over or renew."""
HOUSEKEEPING_DUE = """
SELECT least(
    (SELECT min(changed_at) + interval '{resend_s} s' FROM concord_continuation
        WHERE NOT told AND state IN ('granted', 'timed_out')),
    (SELECT min(changed_at + ttl_ms * interval '1 ms') FROM concord_continuation
        WHERE state = 'running'))"""
"""Selects the time from which `unsent` or `possibly_dead` returns a row."""


def all_rows() -> models.QuerySet[Continuation]:
    """Return a queryset of all continuations (Celery tasks that wait or waited for a lock).

    The rows are in the transaction coordinator's database.
    """
    using = conf.current().transactions.using
    if connections[using].vendor != "postgresql":
        raise NotSupportedByStore(
            "Celery tasks that wait for a lock must be stored in PostgreSQL, but database "
            f"{using!r} is {connections[using].vendor}. Set COORDINATION['TRANSACTIONS']['USING'] "
            "to a PostgreSQL alias, or use `with lock(...)` inside the task.",
            store=using,
        )
    return Continuation.objects.using(using)


def transition(row: Continuation, state: ContinuationState, **changes: Any) -> bool:
    """Move a continuation to `state`, and save the other field `changes` with it.

    Return False, and change nothing, if another process changed the row after it was read.
    """
    count = _update(_unchanged(row), state=state, changed_at=Now(), **{"told": False, **changes})
    if count:
        row.state = state
        for field, value in changes.items():
            if not isinstance(value, F):
                setattr(row, field, value)
    return bool(count)


def mark_sent(row: Continuation) -> None:
    """Record that the Celery message that starts the task, or its `on_timeout` task, was sent."""
    _update(_unchanged(row), told=True)


def mark_unsent(row: Continuation) -> None:
    """Mark the message of a Celery task that waited for a lock as unsent, so that it is resent."""
    _update(_unchanged(row), told=False)


def requeue(row: Continuation, reason: str) -> bool:
    """Put a continuation back into the WAITING state, so that it queues for its lock again.

    After the last attempt, mark it FAILED instead. Return False if another process changed the row
    first.
    """
    if row.attempt >= ATTEMPTS_MAX:
        return transition(row, ContinuationState.FAILED, error=reason)
    return _wait_again(row, reason)


def postpone(row: Continuation, reason: str) -> bool:
    """Make a Celery task (continuation) queue for its lock again in `RESEND_S` seconds.

    Unlike `requeue`, this never marks the continuation FAILED.
    """
    return _wait_again(row, reason, keeper="", keeper_until=Now() + timedelta(seconds=RESEND_S))


def _wait_again(row: Continuation, reason: str, **changes: Any) -> bool:
    # The lock was granted in time once, so the retry has no deadline.
    changes |= {"attempt": row.attempt + 1, "token": None, "deadline_at": None, "error": reason}
    return transition(row, ContinuationState.WAITING, **changes)


def claim(scheduler: str, *, limit: int = 2_000) -> list[Continuation]:
    """Assign tasks that wait for a lock (continuations) to `scheduler` for `CLAIM_TTL_S` seconds.

    Select up to `limit` WAITING or GRANTED rows that are already assigned to this scheduler or
    whose assignment has expired. Return those rows, oldest first.
    """
    using = conf.current().transactions.using
    with read_committed(using):
        open_rows = all_rows().filter(
            state__in=[ContinuationState.WAITING, ContinuationState.GRANTED]
        )
        claimed = list(
            open_rows.filter(Q(keeper=scheduler) | Q(keeper_until__lt=Now()))
            .select_for_update(skip_locked=True)
            .order_by("created_at")[:limit]
        )
        ids = [row.id for row in claimed]
        until = Now() + timedelta(seconds=CLAIM_TTL_S)
        all_rows().filter(id__in=ids).update(keeper=scheduler, keeper_until=until)
    return claimed


def release_claims(scheduler: str) -> None:
    """Unassign all tasks (continuations) from `scheduler`, so that other schedulers take over."""
    _update(all_rows().filter(keeper=scheduler), keeper="", keeper_until=Now())


def unsent(*, limit: int) -> Sequence[Continuation]:
    """Return the rows whose wait for a lock has ended but whose Celery message is still unsent.

    Only rows unchanged for `RESEND_S` seconds are returned, because their sender has probably died.
    """
    states = [ContinuationState.GRANTED, ContinuationState.TIMED_OUT]
    late = Now() - timedelta(seconds=RESEND_S)
    return list(all_rows().filter(told=False, state__in=states, changed_at__lt=late)[:limit])


def possibly_dead(*, limit: int) -> Sequence[Continuation]:
    """Return a random sample of the tasks (continuations) whose worker may have died.

    These are the rows that have been RUNNING for longer than their lock's TTL.
    """
    lease = models.ExpressionWrapper(
        F("changed_at") + F("ttl_ms") * timedelta(milliseconds=1),
        output_field=models.DateTimeField(),
    )
    queryset = (
        all_rows().filter(state=ContinuationState.RUNNING).annotate(due=lease).filter(due__lt=Now())
    )
    # Sample at random, so that many long-running tasks cannot hide a dead one.
    return list(queryset.order_by("?")[:limit])


def prune() -> int:
    """Delete the rows of tasks that waited for a lock and finished over `RETENTION_DAYS` ago.

    Return the number of rows deleted.
    """
    long_ago = Now() - timedelta(days=RETENTION_DAYS)
    finished = [ContinuationState.DONE, ContinuationState.FAILED, ContinuationState.TIMED_OUT]
    old = all_rows().filter(state__in=finished, changed_at__lt=long_ago)
    return retry_read_committed(old.delete, using=old.db)[0]


def _unchanged(row: Continuation) -> models.QuerySet[Continuation]:
    return all_rows().filter(id=row.id, state=row.state, attempt=row.attempt)


def _update(queryset: models.QuerySet[Continuation], **changes: Any) -> int:
    return retry_read_committed(lambda: queryset.update(**changes), using=queryset.db)
