"""Enqueues a task's `on_failure`, once for each final failure.

A row's `reported_at` is the `finished_at` of the last ending that needs no further report.
Nothing here imports a task, because that import may be what has killed the task's worker.
"""

import logging
from collections.abc import Iterable
from datetime import datetime
from typing import Any, Final

from django.core.exceptions import ImproperlyConfigured
from django.db import transaction
from django.db.models import F, Q, QuerySet

from coordination import conf
from coordination.connections.database_errors import is_transient
from coordination.connections.django_db.orm_isolation import read_committed
from coordination.django_tasks.errors import TaskCancelled, TaskDiscarded, path_of
from coordination.django_tasks.follow_ups.enqueuing import enqueue_follow_up
from coordination.django_tasks.framework import InvalidTask
from coordination.django_tasks.message_body import ON_FAILURE, loaded_task, route_of
from coordination.django_tasks.options import options_of
from coordination.django_tasks.tables import TaskRow
from coordination.exceptions import CoordinationError
from coordination.failpoints import hit
from coordination.queues.client import op_ids
from coordination.runtime import accepted_work

logger = logging.getLogger(__name__)

BATCH: Final = 100
_UNREPORTED: Final = Q(status="FAILED") & (Q(reported_at=None) | ~Q(reported_at=F("finished_at")))
_NO_FAILURES: Final = frozenset({path_of(TaskCancelled), path_of(TaskDiscarded)})


def handler_of(row: TaskRow) -> dict[str, Any] | None:
    """Return the route of a task's `on_failure`: that in this process's code, or in its call."""
    stored: dict[str, Any] | None = row.call.get(ON_FAILURE)
    if stored is not None and stored["node"] != conf.current().node:
        return None  # the project that has enqueued the task reports its failure
    task = loaded_task(str(row.call["task"]))
    if task is not None and (handler := options_of(task).on_failure) is not None:
        return route_of(handler)
    return stored


def report(rows: Iterable[TaskRow], *, using: str, is_last_chance: bool = False) -> None:
    """Enqueue the handlers of those tasks that have failed, in the transaction that locks them.

    One that cannot be enqueued is left to the sweeper, unless this `is_last_chance`.
    """
    handlers = {row.pk: handler for row in rows if (handler := handler_of(row)) is not None}
    if not handlers:
        return
    unreported = TaskRow.objects.using(using).filter(_UNREPORTED)
    for row in unreported.filter(pk__in=handlers).select_for_update().order_by("pk"):
        same_row = TaskRow.objects.using(using).filter(pk=row.pk)
        try:
            with transaction.atomic(using=using):
                same_row.update(reported_at=F("finished_at"))
                if _is_failure(row):
                    _enqueue(row, handlers[row.pk], using)
        except (CoordinationError, ImproperlyConfigured, InvalidTask) as error:
            if is_last_chance or is_transient(error):
                raise
            logger.warning("Could not enqueue on_failure of task %s yet: %s", row.pk, error)
            same_row.update(call={**row.call, ON_FAILURE: handlers[row.pk]})
    hit("task.failure.reported")


def report_missed(*, since: datetime | None, using: str) -> None:
    """Report the failures from that time on, or all, that were recorded without their report."""
    missed: QuerySet[TaskRow] = TaskRow.objects.using(using).filter(
        _UNREPORTED, **{f"call__{ON_FAILURE}__node": conf.current().node}
    )
    if since is not None:
        missed = missed.filter(finished_at__gt=since)
    ids = list(missed.values_list("pk", flat=True))
    for start in range(0, len(ids), BATCH):
        rows = list(missed.filter(pk__in=ids[start : start + BATCH]).only("call"))
        report_separately(rows, using=using)


def is_missed(row: TaskRow) -> bool:
    """Return whether an unsuccessful task has ended without its report."""
    return ON_FAILURE in row.call and row.finished_at not in (None, row.reported_at)


def report_separately(rows: Iterable[TaskRow], *, using: str) -> None:
    """Like `report`, in a transaction of its own."""
    with read_committed(using):
        TaskRow.objects.using(using).filter(pk="").update(retries=0)  # SQLite's write lock
        report(rows, using=using)


def _is_failure(row: TaskRow) -> bool:
    if row.receipt or not row.errors:  # only a worker's record of a failure keeps the receipt
        return True
    return row.errors[-1]["exception_class_path"] not in _NO_FAILURES


def _enqueue(row: TaskRow, handler: dict[str, Any], using: str) -> None:
    route = {key: value for key, value in handler.items() if key != "node"}
    if "tenants" in row.call:
        route["tenants"] = row.call["tenants"]
    with accepted_work.finishing():
        enqueue_follow_up(
            op_ids.new(), route, {"result_id": row.pk}, within=using, may_import=False
        )
