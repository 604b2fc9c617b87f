"""Cancels the runs of a schedule that wait for a retry, once a newer run exists.

Otherwise an outage would leave one run for each period, and all would be made up afterwards.
"""

from collections.abc import Collection
from typing import Final

from django.db import connections
from django.db.models import Q, QuerySet

from coordination.connections.django_db.orm_isolation import read_committed
from coordination.django_tasks import control, row_states
from coordination.django_tasks.core.transitions import TaskState
from coordination.django_tasks.schedule.tables import ScheduleRow
from coordination.django_tasks.tables import REPLACED, TaskRow

COUNTS_AS_RUN: Final = Q(is_cancelled=False) | Q(call__has_key=REPLACED, retries=0)
"""A replaced run counts as failed. One that was cancelled otherwise does not count."""
_AWAITING_RETRY: Final = frozenset({TaskState.RETRYING, TaskState.LOST})


def replace_runs(ids: Collection[str], *, newer_id: str, using: str) -> None:
    """Cancel those of the runs that wait for a retry, in the open transaction."""
    awaiting = _awaiting_retry(ids, using)
    if connections[using].features.has_select_for_update_skip_locked:
        # Waiting for a frozen process would hold up all schedules. A later poll finds its row.
        awaiting = awaiting.select_for_update(skip_locked=True)
    runs = list(awaiting.only("call"))
    if not runs:
        return
    for run in runs:
        TaskRow.objects.using(using).filter(pk=run.pk).update(call={**run.call, REPLACED: True})
    metadata = {"actor": "its schedule", "reason": f"replaced by the newer run {newer_id}"}
    control.cancel_many([run.pk for run in runs], using=using, metadata=metadata)


def replace_late_failures(row: ScheduleRow, *, using: str) -> bool:
    """Replace the runs that were still working when the last one was enqueued, and failed since.

    Return whether any of the earlier runs may still fail.
    """
    if not row.unfinished_ids or not _replaceable(row.unfinished_ids, using).exists():
        return False
    newest = TaskRow.objects.using(using).filter(pk=row.last_result_id).first()
    if newest is None or newest.is_cancelled or newest.was_skipped:
        return False  # that run has not done the work
    if _awaiting_retry(row.unfinished_ids, using).exists():  # a write can disturb SQLite's users
        with read_committed(using):
            replace_runs(row.unfinished_ids, newer_id=newest.pk, using=using)
    return True


def _replaceable(ids: Collection[str], using: str) -> QuerySet[TaskRow]:
    """Return the unfinished runs, except those that an operator has retried."""
    return TaskRow.objects.using(using).filter(pk__in=ids, finished_at=None, retries=0)


def _awaiting_retry(ids: Collection[str], using: str) -> QuerySet[TaskRow]:
    return _replaceable(ids, using).filter(row_states.in_any(_AWAITING_RETRY, using=using))
