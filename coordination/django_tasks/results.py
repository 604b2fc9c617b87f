"""Reads and writes task results. The enqueuing process and the worker write the rows.

enqueue ─▶ READY ─ start ─▶ RUNNING ─ succeed ─▶ SUCCESSFUL (final)
             ▲                 │ fail, or the worker's heartbeats stop
             └─ attempts left ─┴─ none left ─▶ FAILED ─ redrive ─▶ RUNNING …

`result_changes` also turns READY into FAILED for a cancel, and FAILED into READY for a retry.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from datetime import datetime, timedelta
from typing import Any, Final, ParamSpec, TypeVar

from django.db import IntegrityError
from django.db.models import QuerySet
from django.utils import timezone

from coordination import conf
from coordination.connections.django_db.deadlines import statement_deadline
from coordination.connections.django_db.orm_isolation import read_committed, retry_read_committed
from coordination.django_tasks import value_encoding
from coordination.django_tasks.database_retry import retry_during_outage
from coordination.django_tasks.errors import TaskCancelled
from coordination.django_tasks.framework import (
    Task,
    TaskError,
    TaskResult,
    TaskResultDoesNotExist,
    TaskResultStatus,
)
from coordination.django_tasks.message_body import TaskCall, task_of
from coordination.django_tasks.row_encryption import (
    clear_or_placeholder,
    converted,
    converted_call,
    with_current_key,
)
from coordination.django_tasks.tables import TaskRow, has_lost_worker, shared_now
from coordination.kernel.text_sanitizer import storable
from coordination.queues.core.resent_ids import number_of, original_of
from coordination.runtime.datetimes import for_orm
from coordination.runtime.process_identity import identity
from coordination.security.encryption import decrypt_json
from coordination.security.tracebacks import traceback_text

P = ParamSpec("P")
T = TypeVar("T")

HEARTBEAT_TIMEOUT: Final = timedelta(seconds=60)
"""A running task without a heartbeat for this long is considered to have lost its worker."""
ERRORS_MAX = 10
RUNNING, READY = TaskResultStatus.RUNNING, TaskResultStatus.READY
FAILED, SUCCESSFUL = TaskResultStatus.FAILED, TaskResultStatus.SUCCESSFUL


class WorkerVanished(Exception):
    """The error recorded for a task whose worker was killed or lost its database connection.

    Result rows store this class's dotted path, so it must not be moved or renamed.
    """


def new_row(id_: str, call: TaskCall) -> TaskRow:
    """Return an unsaved row for a task that has not started."""
    return TaskRow(
        id=id_,
        call=call,
        status=READY,
        enqueued_at=enqueued_at(call),
        workers=[],
        errors=[],
        receipt="",
        is_last=False,
        forget_at=first_prune_at(call),
    )


def new_result(id_: str, call: TaskCall, task: Task[P, T]) -> TaskResult[P, T]:
    """Return the result of a task that has not started. This is cheaper than converting a row."""
    return TaskResult(
        task=task,
        id=id_,
        status=READY,
        enqueued_at=enqueued_at(call),
        started_at=None,
        finished_at=None,
        last_attempted_at=None,
        args=value_encoding.decode(call["args"]),
        kwargs=value_encoding.decode(call["kwargs"]),
        backend=call["backend"],
        errors=[],
        worker_ids=[],
    )


def enqueued_at(call: TaskCall) -> datetime:
    """Return when a task was enqueued."""
    return for_orm(datetime.fromisoformat(call["enqueued_at"]))


def first_prune_at(call: TaskCall) -> datetime:
    """Return when the row of a new task may be pruned, unless the task has run by then."""
    return prune_at(call["run_after"] and for_orm(datetime.fromisoformat(call["run_after"])))


def insert(row: TaskRow, *, using: str) -> TaskRow:
    """Insert a new task's result row, unless a concurrent process has already inserted it."""
    row.call = converted(row, "call", with_current_key)
    # Inside the enqueuing transaction no worker has the task yet, so this cannot break the
    # transaction.
    with suppress(IntegrityError):
        row.save(using=using, force_insert=True)
    return row


def start_attempt(
    message_id: str, call: TaskCall, *, receipt: str, is_last: bool, using: str
) -> TaskRow | None:
    """Mark a message's task as running and return its row.

    Return None if the task has already succeeded, or if the message is obsolete.
    """
    id_ = original_of(message_id)
    retries = number_of(message_id)
    rows = TaskRow.objects.using(using).filter(pk=id_)
    while True:  # the row may be pruned, cancelled or retried between the read and the update
        row = retry_during_outage(
            lambda: rows.first() or insert(new_row(id_, call), using=using), using=using
        )
        if row.status == SUCCESSFUL or is_obsolete(row, retries):
            return None
        unchanged = rows.filter(retries=row.retries, is_cancelled=row.is_cancelled)
        row.retries = retries
        row.is_cancelled = False
        # Take the arguments from the message, so that the task runs even if the row's key is gone.
        row.call = {**row.call, "args": call["args"], "kwargs": call["kwargs"]}
        if _mark_running(row, unchanged, receipt=receipt, is_last=is_last):
            return row


def is_obsolete(row: TaskRow, retries: int) -> bool:
    """Return whether the task's message from after this many retries must not run."""
    if retries != row.retries:
        return retries < row.retries
    return row.is_cancelled and row.errors[-1]["exception_class_path"] == _path_of(TaskCancelled)


def succeed(row: TaskRow, value: Any, *, using: str) -> bool:
    """Record a task's success, even if its worker was presumed dead.

    Return False if another attempt has already succeeded.
    """
    mark_successful(row, value)
    row.forget_at = prune_at()
    rows = TaskRow.objects.using(using).filter(pk=row.pk)
    return _save_fields(row, rows, "status", "value", "finished_at", "forget_at", "is_cancelled")


def mark_successful(row: TaskRow, value: Any) -> None:
    """Change the row in memory as `succeed` does."""
    row.status, row.value, row.finished_at = SUCCESSFUL, value, timezone.now()


def save_value(row: TaskRow, value: Any, *, using: str) -> None:
    """Save an atomic task's return value before its commit, which no later attempt can repeat."""
    if value is not None or row.value is not None:
        row.value = value
        with statement_deadline(using):
            rows = TaskRow.objects.using(using).filter(pk=row.pk)
            rows.update(value=converted(row, "value", with_current_key))


def running_row(id_: str, *, receipt: str, using: str) -> TaskRow | None:
    """Return a task's row if it shows the attempt `receipt` as running."""
    rows = TaskRow.objects.using(using).filter(pk=id_, receipt=receipt, status=RUNNING)
    return retry_during_outage(rows.first, using=using)


def fail(row: TaskRow, error: BaseException, *, is_final: bool, using: str) -> bool:
    """Record a failed attempt of a task, and return whether the row was updated.

    The task becomes FAILED if `is_final`, and otherwise READY for a retry. The row is not updated
    if a later attempt has started, the task has succeeded, or the row was deleted.
    """
    add_error(row, type(error), traceback_text(error))
    _end_attempt(row, timezone.now(), is_final=is_final)
    row.forget_at = prune_at()
    rows = TaskRow.objects.using(using).filter(pk=row.pk, receipt=row.receipt)
    return _save_fields(row, rows, "status", "errors", "finished_at", "forget_at")


def find(id_: str, *, using: str) -> TaskResult[..., Any]:
    """Return a task's result.

    Raises TaskResultDoesNotExist for an unknown id, InvalidTask if the task cannot be imported,
    and DecryptionFailed if its arguments or return value cannot be decrypted.
    """
    row = TaskRow.objects.using(using).filter(pk=storable(str(id_))).first()
    if row is None:
        raise TaskResultDoesNotExist(id_)
    fail_if_worker_lost(row)
    return to_task_result(row, task_of(row.call))


def to_task_result(row: TaskRow, task: Task[P, T]) -> TaskResult[P, T]:
    """Convert a row to Django's `TaskResult`. Raises DecryptionFailed."""
    call = converted_call(row.id, row.call, decrypt_json)
    errors = row.errors and converted(row, "errors", clear_or_placeholder)
    result: TaskResult[P, T] = TaskResult(
        task=task,
        id=row.id,
        status=TaskResultStatus(row.status),
        enqueued_at=row.enqueued_at,
        started_at=row.started_at,
        finished_at=row.finished_at,
        last_attempted_at=row.last_attempted_at,
        args=value_encoding.decode(call["args"]),
        kwargs=value_encoding.decode(call["kwargs"]),
        backend=row.call["backend"],
        errors=[TaskError(**error) for error in errors],
        worker_ids=list(row.workers),
    )
    copy_outcome(row, result)
    return result


def copy_outcome(row: TaskRow, result: TaskResult[..., Any]) -> None:
    """Give `result` the row's status and return value, as Django's own backends do."""
    object.__setattr__(result, "status", TaskResultStatus(row.status))
    object.__setattr__(result, "finished_at", row.finished_at)
    if row.value is not None:
        value = value_encoding.decode(converted(row, "value", decrypt_json))
        object.__setattr__(result, "_return_value", value)


def renew_heartbeats(receipts: Mapping[str, str], *, using: str) -> None:
    """Renew the heartbeats of running tasks. `receipts` maps each delivery's receipt to its task
    id.
    """
    rows = TaskRow.objects.using(using).filter(pk__in=receipts.values(), receipt__in=receipts)
    running, until = rows.filter(status=RUNNING), shared_now(using) + HEARTBEAT_TIMEOUT
    retry_read_committed(lambda: running.update(heard_until=until), using=using)


def prune(*, using: str, at_most: int) -> int:
    """Delete task results whose retention period has ended, and return how many were deleted."""
    old = TaskRow.objects.using(using).filter(
        forget_at__lt=timezone.now(), has_obsolete_message=False
    )
    old = old.exclude(status=RUNNING, heard_until__gt=shared_now(using))
    with read_committed(using):
        # Skip locked rows, because all workers prune concurrently.
        locked = old.select_for_update(skip_locked=True).order_by("forget_at")
        ids = list(locked.values_list("pk", flat=True)[:at_most])
        return old.filter(pk__in=ids).delete()[0] if ids else 0


def mark_started(row: TaskRow, *, receipt: str, is_last: bool, at: datetime, worker: str) -> None:
    """Change the row in memory as `start_attempt` does."""
    row.status, row.receipt, row.is_last = RUNNING, receipt, is_last
    row.started_at, row.last_attempted_at, row.finished_at = row.started_at or at, at, None
    row.workers.append(worker)


def _mark_running(row: TaskRow, rows: QuerySet[TaskRow], *, receipt: str, is_last: bool) -> bool:
    is_marked = row.status == RUNNING and row.receipt == receipt  # with its batch
    if not is_marked:
        fail_if_worker_lost(row, redelivered=True)
        mark_started(row, receipt=receipt, is_last=is_last, at=timezone.now(), worker=identity())
    row.heard_until = shared_now(rows.db) + HEARTBEAT_TIMEOUT
    return _save_fields(
        row,
        rows,
        *("status", "receipt", "is_last", "started_at", "last_attempted_at", "finished_at"),
        *("heard_until", "workers", "errors", "retries", "is_cancelled"),
    )


def _has_missed_heartbeats(row: TaskRow) -> bool:
    rows = TaskRow.objects.using(row._state.db)
    return rows.filter(has_lost_worker(rows.db), pk=row.pk).exists()


def fail_if_worker_lost(row: TaskRow, *, redelivered: bool = False) -> None:
    """Mark a running task's attempt as failed if its worker appears to have died.

    The worker counts as dead if its heartbeat has expired, or if `redelivered` is true (the queue
    has delivered the task's message again). `row` is changed in memory only, and not saved.
    """
    if row.status != RUNNING or row.heard_until is None:
        return
    if redelivered or _has_missed_heartbeats(row):
        # Workers mark a whole batch as running. An exact record would cost a write for each task.
        why = (
            f"Worker {row.workers[-1]} stopped sending heartbeats after it had reserved the task. "
            "The task may not have started, or may have run in part or in full."
        )
        add_error(row, WorkerVanished, why)
        _end_attempt(row, row.heard_until, is_final=row.is_last)


def _end_attempt(row: TaskRow, at: datetime, *, is_final: bool) -> None:
    row.status, row.finished_at = (FAILED, at) if is_final else (READY, None)


def add_error(row: TaskRow, kind: type[BaseException], traceback: str) -> None:
    """Append an error to the row in memory."""
    error = {"exception_class_path": _path_of(kind), "traceback": traceback}
    row.errors = [*row.errors, error][-ERRORS_MAX:]


def _path_of(kind: type[BaseException]) -> str:
    return f"{kind.__module__}.{kind.__qualname__}"


def _save_fields(row: TaskRow, rows: QuerySet[TaskRow], *fields: str) -> bool:
    """Save `fields` of the task's row, retrying during a database outage.

    Return False, and save nothing, if the task has meanwhile succeeded or its row was deleted.
    """
    changes = {field: converted(row, field, with_current_key) for field in fields}
    unfinished = rows.exclude(status=SUCCESSFUL)
    return retry_during_outage(lambda: unfinished.update(**changes), using=rows.db) == 1


def prune_at(due: datetime | None = None) -> datetime:
    """Return when a row that changes now may be pruned."""
    retention = timedelta(milliseconds=conf.current().history_ms)
    now = timezone.now()
    return max(now, due or now) + retention
