"""Ends or reopens the results of tasks that no worker is running."""

import json
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence

from django.db import connections
from django.db.models import F, Q, Value
from django.db.models.functions import Greatest
from django.utils import timezone

from coordination.connections.django_db.orm_isolation import read_committed
from coordination.django_tasks import results
from coordination.django_tasks.errors import TaskCancelled, TaskDeadLettered
from coordination.django_tasks.row_encryption import converted, with_current_key
from coordination.django_tasks.tables import TaskRow, has_lost_worker

RowVersion = tuple[int, bool]
"""A row's `retries` and `is_cancelled`. Each cancel or retry changes one of them."""


def is_waiting(using: str) -> Q:
    """Return the condition for the tasks that `get_result()` reports as READY."""
    return Q(status=results.READY) | (has_lost_worker(using) & Q(is_last=False))


def is_failed(using: str) -> Q:
    """Return the condition for the tasks that `get_result()` reports as FAILED."""
    return Q(status=results.FAILED) | (has_lost_worker(using) & Q(is_last=True))


def lock(ids: Collection[str], condition: Q, *, using: str) -> list[TaskRow]:
    """Lock and return those of the rows that match `condition`, in the open transaction."""
    matching = TaskRow.objects.using(using).filter(condition, pk__in=ids)
    if not connections[using].features.has_select_for_update:
        # SQLite waits for the write lock only in a transaction that has not read yet.
        matching.update(retries=F("retries"))
    rows = list(matching.select_for_update().order_by("pk"))
    for row in rows:
        results.fail_if_worker_lost(row)
    return rows


def end(rows: Sequence[TaskRow], kind: type[Exception], why: str, *, using: str) -> None:
    """Finish locked rows with an error. Rows with the same errors share a statement."""
    ids_by_errors = defaultdict(list)
    for row in rows:
        results.add_error(row, kind, why)
        ids_by_errors[json.dumps(converted(row, "errors", with_current_key))].append(row.pk)
    for errors, ids in ids_by_errors.items():
        TaskRow.objects.using(using).filter(pk__in=ids).update(
            status=results.FAILED,
            errors=json.loads(errors),
            finished_at=timezone.now(),
            receipt="",  # so that an earlier attempt cannot record a failure
            is_cancelled=kind is not TaskDeadLettered,
            has_obsolete_message=True if kind is TaskCancelled else F("has_obsolete_message"),
            forget_at=Greatest("forget_at", Value(results.prune_at())),
        )


def reopen(row: TaskRow, *, using: str) -> None:
    """Make a locked row READY for its next message."""
    TaskRow.objects.using(using).filter(pk=row.pk).update(
        status=results.READY,
        errors=converted(row, "errors", with_current_key),
        finished_at=None,
        receipt="",
        is_last=False,
        is_cancelled=False,
        retries=row.retries + 1,
        has_obsolete_message=True,
        forget_at=results.first_prune_at(row.call),
    )


def clear_obsolete(versions: Mapping[str, RowVersion], *, using: str) -> None:
    """Record that these tasks have no obsolete message, unless they have changed again."""
    if not versions:
        return
    with read_committed(using):
        rows = lock(list(versions), Q(has_obsolete_message=True), using=using)
        ids = [row.pk for row in rows if (row.retries, row.is_cancelled) == versions[row.pk]]
        TaskRow.objects.using(using).filter(pk__in=ids).update(has_obsolete_message=False)
