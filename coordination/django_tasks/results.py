"""What became of tasks: rows, written by who enqueues and who performs, read as `TaskResult`.

enqueue ─▶ READY ─ begin ─▶ RUNNING ─ succeed ─▶ SUCCESSFUL, which nothing changes any more
             ▲                 │ fail, or its worker vanished
             └─ attempts left ─┴─ none left ─▶ FAILED ─ redriven ─▶ RUNNING …
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from traceback import format_exception
from typing import Any, Final, ParamSpec, TypeVar

from django.db import IntegrityError
from django.db.models import QuerySet
from django.utils import timezone

from coordination import conf
from coordination.connections.orm_isolation import read_committed, retry_read_committed
from coordination.datetimes import for_database, for_orm, seconds_until
from coordination.django_tasks import values
from coordination.django_tasks.calls import Call, task_of
from coordination.django_tasks.framework import (
    Task,
    TaskError,
    TaskResult,
    TaskResultDoesNotExist,
    TaskResultStatus,
)
from coordination.django_tasks.persisting import persistently
from coordination.django_tasks.tables import TaskRow
from coordination.identity import identity
from coordination.kernel.texts import storable

P = ParamSpec("P")
T = TypeVar("T")

HEARD_FOR: Final = timedelta(seconds=60)
"""For so long a worker is believed to be at a task after it told so."""
ERRORS_KEPT, TRACEBACK_MAX = 10, 16_000
RUNNING, READY = TaskResultStatus.RUNNING, TaskResultStatus.READY
FAILED, SUCCESSFUL = TaskResultStatus.FAILED, TaskResultStatus.SUCCESSFUL


class WorkerVanished(Exception):
    """Is named in the errors of a task whose worker was killed, or lost its database."""


def ready(id_: str, call: Call) -> TaskRow:
    """The row of a task that nobody has begun; nothing is written."""
    due = call["run_after"] and for_orm(datetime.fromisoformat(call["run_after"]))
    return TaskRow(
        id=id_,
        call=call,
        status=READY,
        enqueued_at=for_orm(datetime.fromisoformat(call["enqueued_at"])),
        workers=[],
        errors=[],
        receipt="",
        is_last=False,
        forget_at=_forget_at(due),
    )


def enter(row: TaskRow, *, using: str) -> TaskRow:
    """Write a row that is ready, unless somebody else was faster: he wrote the same."""
    # Inside a transaction nobody can have been, so that no error spoils it.
    with suppress(IntegrityError):
        row.save(using=using, force_insert=True)
    return row


def begin(id_: str, call: Call, *, receipt: str, is_last: bool, using: str) -> TaskRow | None:
    """The row of a task that is begun now; None when it was done: then only its ack was lost."""
    rows = TaskRow.objects.using(using).filter(pk=id_)
    while True:  # it may be forgotten at the same moment
        row = persistently(
            lambda: rows.first() or enter(ready(id_, call), using=using), using=using
        )
        if row.status == SUCCESSFUL:
            return None
        if _begun(row, rows, receipt=receipt, is_last=is_last):
            return row


def succeed(row: TaskRow, value: Any, *, using: str) -> bool:
    """It is done, also by a worker that others had given up; False when it was done before."""
    row.status, row.value, row.finished_at = SUCCESSFUL, value, timezone.now()
    row.forget_at = _forget_at()
    rows = TaskRow.objects.using(using).filter(pk=row.pk)
    return _change(row, rows, "status", "value", "finished_at", "forget_at")


def fail(row: TaskRow, error: BaseException, *, for_good: bool, using: str) -> bool:
    """An attempt has failed; False when another one has begun since, which alone counts."""
    _add_error(row, type(error), "".join(format_exception(error)))
    _end_attempt(row, timezone.now(), for_good=for_good)
    row.forget_at = _forget_at()
    rows = TaskRow.objects.using(using).filter(pk=row.pk, receipt=row.receipt)
    return _change(row, rows, "status", "errors", "finished_at", "forget_at")


def find(id_: str, *, using: str) -> TaskResult[..., Any]:
    """How a task stands. Raises TaskResultDoesNotExist; InvalidTask when there is none like it."""
    row = TaskRow.objects.using(using).filter(pk=storable(str(id_))).first()
    if row is None:
        raise TaskResultDoesNotExist(id_)
    _settle_if_vanished(row)
    return told(row, task_of(row.call))


def told(row: TaskRow, task: Task[P, T]) -> TaskResult[P, T]:
    """The row in Django's words."""
    result: TaskResult[P, T] = TaskResult(
        task=task,
        id=row.id,
        status=TaskResultStatus(row.status),
        enqueued_at=row.enqueued_at,
        started_at=row.started_at,
        finished_at=row.finished_at,
        last_attempted_at=row.last_attempted_at,
        args=values.decode(row.call["args"]),
        kwargs=values.decode(row.call["kwargs"]),
        backend=row.call["backend"],
        errors=[TaskError(**error) for error in row.errors],
        worker_ids=list(row.workers),
    )
    # As Django's own backends set it.
    object.__setattr__(result, "_return_value", values.decode(row.value))
    return result


def hear(receipts: Mapping[str, str], *, using: str) -> None:
    """The worker is still at these tasks: receipt → id."""
    rows = TaskRow.objects.using(using).filter(pk__in=receipts.values(), receipt__in=receipts)
    running, until = rows.filter(status=RUNNING), _heartbeat_deadline(using)
    retry_read_committed(lambda: running.update(heard_until=until), using=using)


def forget(*, using: str, at_most: int) -> int:
    """Delete results whose time is over; returns how many."""
    now = timezone.now()
    old = TaskRow.objects.using(using).filter(forget_at__lt=now)
    old = old.exclude(status=RUNNING, heard_until__gt=now)
    with read_committed(using):
        # Any number of workers do so at the same time.
        locked = old.select_for_update(skip_locked=True).order_by("forget_at")
        ids = list(locked.values_list("pk", flat=True)[:at_most])
        return old.filter(pk__in=ids).delete()[0] if ids else 0


def _begun(row: TaskRow, rows: QuerySet[TaskRow], *, receipt: str, is_last: bool) -> bool:
    _settle_if_vanished(row, at_once=True)
    now = timezone.now()
    row.status, row.receipt, row.is_last = RUNNING, receipt, is_last
    row.started_at, row.last_attempted_at, row.finished_at = row.started_at or now, now, None
    row.heard_until = _heartbeat_deadline(rows.db)
    row.workers.append(identity())
    return _change(
        row,
        rows,
        *("status", "receipt", "is_last", "started_at", "last_attempted_at", "finished_at"),
        *("heard_until", "workers", "errors"),
    )


def _heartbeat_deadline(using: str) -> datetime:
    return for_database(datetime.now(UTC) + HEARD_FOR, using=using)


def _settle_if_vanished(row: TaskRow, *, at_once: bool = False) -> None:
    """Its worker would have told, had it lived; `at_once`: the queue has given it to another."""
    if row.status != RUNNING or row.heard_until is None:
        return
    if at_once or seconds_until(row.heard_until) < 0:
        _add_error(row, WorkerVanished, f"{row.workers[-1]} was not heard of any more.")
        _end_attempt(row, row.heard_until, for_good=row.is_last)


def _end_attempt(row: TaskRow, at: datetime, *, for_good: bool) -> None:
    row.status, row.finished_at = (FAILED, at) if for_good else (READY, None)


def _add_error(row: TaskRow, kind: type[BaseException], text: str) -> None:
    # Half a surrogate pair and a NUL are no text for every database.
    traceback = text[-TRACEBACK_MAX:].replace("\x00", "").encode(errors="replace").decode()
    error = {
        "exception_class_path": f"{kind.__module__}.{kind.__qualname__}",
        "traceback": traceback,
    }
    row.errors = [*row.errors, error][-ERRORS_KEPT:]


def _change(row: TaskRow, rows: QuerySet[TaskRow], *fields: str) -> bool:
    """Write these fields, unless it was done meanwhile; waits while the database is away."""
    changes = {field: getattr(row, field) for field in fields}
    undone = rows.exclude(status=SUCCESSFUL)
    return persistently(lambda: undone.update(**changes), using=rows.db) == 1


def _forget_at(due: datetime | None = None) -> datetime:
    kept = timedelta(milliseconds=conf.current().history_ms)
    return max(timezone.now(), due or timezone.now()) + kept
