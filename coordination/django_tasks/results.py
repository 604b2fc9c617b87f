"""Reads and writes task results. The enqueuing process and the worker write the rows.

`core.transitions` defines the states. `result_changes` has the events that need no worker.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from copy import copy
from datetime import datetime, timedelta
from functools import partial
from typing import Any, Final

from django.db import IntegrityError
from django.db.models import Q
from django.utils import timezone

from coordination import conf
from coordination.connections.database_errors import DATABASE_ERRORS, is_transient
from coordination.connections.django_db.orm_isolation import read_committed, retry_read_committed
from coordination.django_tasks import row_states, value_encoding
from coordination.django_tasks.committed_tasks import committed_ids
from coordination.django_tasks.core.attempt_rules import was_released
from coordination.django_tasks.core.free_runs import FREE_RUNS, FreeRun, with_run
from coordination.django_tasks.core.transitions import (
    IMPLIED_FAILURES,
    TRANSITIONS,
    TaskEvent,
    TaskState,
    allows,
)
from coordination.django_tasks.database_retry import retry_during_outage
from coordination.django_tasks.errors import path_of
from coordination.django_tasks.follow_ups import failures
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
from coordination.django_tasks.tables import TaskRow, shared_now
from coordination.failpoints import hit
from coordination.kernel.json_values import json_copy
from coordination.kernel.text_sanitizer import storable
from coordination.queues.core.resent_ids import number_of, original_of
from coordination.queues.core.retry_rules import attempts_of
from coordination.runtime.datetimes import for_orm
from coordination.runtime.process_identity import identity
from coordination.security.encryption import decrypt_json
from coordination.security.tracebacks import traceback_text

HEARTBEAT_TIMEOUT: Final = timedelta(seconds=60)
"""A running task without a heartbeat for this long is considered to have lost its worker."""
ERRORS_MAX = 10
READY: Final = TaskResultStatus.READY
UNSTORABLE_TRACEBACK: Final = "The database refused this error's text. See the worker's log."
_START_FIELDS: Final = (
    "status",
    "receipt",
    "is_last",
    "started_at",
    "last_attempted_at",
    "finished_at",
    "workers",
    "errors",
    "retries",
    "is_cancelled",
    "is_prefetched",
    "attempts",
)
_NEW_COLUMNS: Final = {
    field.attname: field.default if field.has_default() else None for field in TaskRow._meta.fields
} | {"status": READY, "receipt": "", "is_last": False}


class WorkerVanished(Exception):
    """The error recorded for a task whose worker was killed or lost its database connection.

    Result rows store this class's dotted path, so it must not be moved or renamed.
    """


class LastAttemptStarted(Exception):
    """Another delivery has started the task's last attempt, so this one must not start."""


def new_row(id_: str, call: TaskCall) -> TaskRow:
    """Return an unsaved row for a task that has not started."""
    columns: dict[str, Any] = _NEW_COLUMNS | {
        "id": id_,
        "call": call,
        "enqueued_at": enqueued_at(call),
        "forget_at": first_prune_at(call),
        "workers": [],
        "errors": [],
    }
    # As `Model.from_db` does, because keywords take five times as long.
    return TaskRow(*columns.values())  # type: ignore[misc]


def new_result[**P, T](id_: str, call: TaskCall, task: Task[P, T]) -> TaskResult[P, T]:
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


def joined_result(id_: str, call: TaskCall) -> TaskResult[..., Any]:
    """Return the result of a waiting task that a caller has joined."""
    return new_result(id_, call, task_of(call))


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
    message_id: str,
    call: TaskCall,
    *,
    receipt: str,
    is_last: bool,
    using: str,
    may_follow: Callable[[TaskRow], bool] = lambda _: True,
) -> TaskRow | None:
    """Mark a message's task as running and return its row.

    Return None if the task has already succeeded, or if the message is obsolete. Raises
    LastAttemptStarted if the row shows another delivery's last attempt, unless `may_follow(row)`.
    """
    id_ = original_of(message_id)
    retries = number_of(message_id)
    rows = TaskRow.objects.using(using).filter(pk=id_)
    while True:  # the row may be pruned, cancelled, stopped or retried before the update
        row = retry_during_outage(
            lambda: rows.first() or insert(new_row(id_, call), using=using), using=using
        )
        state = row_states.state_of(row, is_silent=False)
        if retries > row.retries and allows(state, TaskEvent.RETRY):
            state = TRANSITIONS[TaskEvent.RETRY].target  # the row is older than the message
        if retries < row.retries or not allows(state, TaskEvent.START):
            return None
        has_other_attempt = retries == row.retries and row.receipt not in ("", receipt)
        was_last = state is TaskState.FAILED or (state is TaskState.RUNNING and row.is_last)
        if has_other_attempt and was_last and not may_follow(row):
            raise LastAttemptStarted
        if failures.is_missed(row):  # after a redrive, the start would hide it from the sweeper
            report = partial(failures.report_separately, [row], using=using)
            retry_during_outage(report, using=using)
        unchanged = Q(status=row.status, retries=row.retries, is_cancelled=row.is_cancelled)
        unchanged &= Q(stop_request=row.stop_request, receipt=row.receipt, is_last=row.is_last)
        row.retries = retries
        # Take the arguments from the message, so that the task runs even if the row's key is gone.
        row.call = {**row.call, "args": call["args"], "kwargs": call["kwargs"]}
        if state is not TaskState.RUNNING or row.receipt != receipt:  # else its batch has marked it
            _close_previous(row, state, receipt)
            mark_started(
                row, receipt=receipt, is_last=is_last, at=timezone.now(), worker=identity()
            )
        changes = {field: getattr(row, field) for field in _START_FIELDS}
        changes["heard_until"] = shared_now(using) + HEARTBEAT_TIMEOUT
        if _save(row, unchanged, changes, using):
            return row


def confirm_start(row: TaskRow, *, is_last: bool, using: str) -> bool:
    """Record that the attempt starts now, under the task's own limit. Return as `fail` does."""
    is_running = row_states.allowing(TaskEvent.HEARTBEAT, using=using) & Q(receipt=row.receipt)
    return _save(row, is_running, {"is_last": is_last, "is_prefetched": False}, using)


def after_last_attempt(message_id: str, *, attempt: int, using: str) -> TaskRow | None:
    """Return a task's row if it shows that a last attempt has started before number `attempt`."""
    is_in_last = row_states.allowing(TaskEvent.FAIL_FINALLY, using=using) & Q(is_last=True)
    # `retry_on`, a backoff function or a rejection can end a task before its limit.
    has_failed = row_states.in_any({TaskState.FAILED}, using=using)
    rows = TaskRow.objects.using(using).filter(
        is_in_last | has_failed, pk=original_of(message_id), retries=number_of(message_id)
    )
    row = retry_during_outage(rows.exclude(receipt="").first, using=using)
    return row if row is not None and attempts_of(row.receipt) < attempt else None


def is_obsolete(row: TaskRow, retries: int) -> bool:
    """Return whether the task's message from after this many retries must not run."""
    if retries != row.retries:
        return retries < row.retries
    return row_states.state_of(row, is_silent=False) is TaskState.CANCELLED


def is_unstarted(result_id: str, *, using: str) -> bool:
    """Return whether a task waits to start, other than after a failed attempt."""
    is_waiting = row_states.in_any({TaskState.WAITING}, using=using)
    return TaskRow.objects.using(using).filter(is_waiting, pk=result_id).exists()


def succeed(row: TaskRow, value: Any, *, using: str, **columns: Any) -> bool:
    """Record a task's success, even if its worker was presumed dead.

    Return False if another attempt has already succeeded.
    """
    return _record(row, TaskEvent.SUCCEED, Q(), {"value": value, **columns}, using)


def mark_successful(row: TaskRow, at: datetime) -> None:
    """Change the row in memory as `succeed` does."""
    _assign(row, row_states.columns_after(TaskEvent.SUCCEED, at))


def running_row(id_: str, *, receipt: str, using: str) -> TaskRow | None:
    """Return a task's row if it shows the attempt `receipt` as running."""
    is_running = row_states.allowing(TaskEvent.FAIL, using=using)
    rows = TaskRow.objects.using(using).filter(is_running, pk=id_, receipt=receipt)
    return retry_during_outage(rows.first, using=using)


def fail(
    row: TaskRow,
    error: BaseException,
    *,
    is_final: bool,
    using: str,
    retry_at: datetime | None = None,
) -> bool:
    """Record a failed attempt of a task, and return whether the row was updated.

    The task becomes FAILED if `is_final`, and otherwise READY for a retry. The row is not updated
    if a later attempt has started, the task has succeeded, or the row was deleted.
    """
    event = TaskEvent.FAIL_FINALLY if is_final else TaskEvent.FAIL
    attempts = attempts_with(row, ended_at=timezone.now(), next_at=retry_at)

    def record(path: str, traceback: str) -> bool:
        changes = {
            "errors": _errors_with(row, path, traceback),
            "attempts": attempts,
            "next_attempt_at": retry_at,
            "forget_at": prune_at(retry_at),
        }
        return _record(row, event, Q(receipt=row.receipt), changes, using)

    path = path_of(type(error))
    traceback = traceback_text(error)
    for entry in ((path, traceback), (_escaped(path), _escaped(traceback))):
        try:
            return record(*entry)
        except DATABASE_ERRORS as refusal:
            if is_transient(refusal):
                raise
    return record(_escaped(path), UNSTORABLE_TRACEBACK)


def postpone(row: TaskRow, *, using: str, run: FreeRun | None = None) -> bool:
    """Undo the start of the row's attempt. Return whether the row was updated, as `fail` does."""
    changes = without_attempt(row)
    if run is not None:
        changes["call"] = {**row.call, FREE_RUNS: with_run(row.free_runs, run)}
    return _record(row, TaskEvent.POSTPONE, Q(receipt=row.receipt), changes, using)


def find(id_: str, *, using: str) -> TaskResult[..., Any]:
    """Return a task's result.

    Raises TaskResultDoesNotExist for an unknown id, InvalidTask if the task cannot be imported,
    and DecryptionFailed if its arguments or return value cannot be decrypted.
    """
    row = TaskRow.objects.using(using).filter(pk=storable(str(id_))).first()
    if row is None:
        raise TaskResultDoesNotExist(id_)
    end_if_worker_lost(row)
    return to_task_result(row, task_of(row.call))


def to_task_result[**P, T](row: TaskRow, task: Task[P, T]) -> TaskResult[P, T]:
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
        args=[],
        kwargs={},
        backend=row.call["backend"],
        errors=[TaskError(**error) for error in errors],
        worker_ids=list(row.workers),
    )
    # The constructor would normalize the arguments again. They are JSON, so a copy is enough.
    for name in ("args", "kwargs"):
        if call[name]:
            object.__setattr__(result, name, value_encoding.decode(json_copy(call[name])))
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
    running = rows.filter(row_states.allowing(TaskEvent.HEARTBEAT, using=using))
    until = shared_now(using) + HEARTBEAT_TIMEOUT
    retry_read_committed(
        lambda: running.update(heard_until=until, is_prefetched=False), using=using
    )


def prune(*, using: str, at_most: int) -> int:
    """Delete task results whose retention period has ended, and return how many were deleted."""
    old = TaskRow.objects.using(using).filter(
        forget_at__lt=timezone.now(), has_obsolete_message=False
    )
    old = old.exclude(status=TaskResultStatus.RUNNING, heard_until__gt=shared_now(using))
    with read_committed(using):
        # Skip locked rows, because all workers prune concurrently.
        locked = old.select_for_update(skip_locked=True).order_by("forget_at")
        ids = list(locked.values_list("pk", flat=True)[:at_most])
        return old.filter(pk__in=ids).delete()[0] if ids else 0


def mark_started(row: TaskRow, *, receipt: str, is_last: bool, at: datetime, worker: str) -> None:
    """Change the row in memory as `start_attempt` does."""
    _assign(row, row_states.columns_after(TaskEvent.START, at))
    row.receipt = receipt
    row.is_last = is_last
    row.is_prefetched = False
    row.started_at = row.started_at or at
    row.last_attempted_at = at
    row.workers.append(worker)


def end_if_worker_lost(row: TaskRow) -> None:
    """End the attempt of a task whose heartbeats have stopped, in memory only."""
    state = row_states.state_of(row)
    if state in IMPLIED_FAILURES and row.heard_until is not None and committed_ids([row]):
        _assign(row, row_states.columns_after(TaskEvent.SUCCEED, row.heard_until))
    else:
        fail_if_worker_lost(row, state)


def fail_if_worker_lost(row: TaskRow, state: TaskState) -> None:
    """Mark the attempt of a task whose heartbeats have stopped as failed, in memory only."""
    event = IMPLIED_FAILURES.get(state)
    if event is not None and row.heard_until is not None:
        _add_vanished_worker(row)
        _assign(row, row_states.columns_after(event, row.heard_until))


def vanished_worker(row: TaskRow) -> WorkerVanished:
    """Return the error of the row's latest attempt, whose worker is gone."""
    # Workers mark a whole batch as running. An exact record would cost a write for each task.
    return WorkerVanished(
        f"Worker {row.workers[-1]} stopped sending heartbeats after it had reserved the task. "
        "The task may not have started, or may have run in part or in full."
    )


def add_error(row: TaskRow, kind: type[BaseException], traceback: str) -> None:
    """Append an error to the row in memory."""
    row.errors = _errors_with(row, path_of(kind), traceback)


def withdraw_discard(row: TaskRow) -> None:
    """Remove `TaskDiscarded` from the row in memory, because the task's message has returned."""
    if row_states.state_of(row, is_silent=False) is TaskState.DISCARDED:
        row.errors = row.errors[:-1]


def _close_previous(row: TaskRow, state: TaskState, receipt: str) -> None:
    """Correct the row in memory, now that its message was delivered again with `receipt`."""
    if state is TaskState.DISCARDED:
        withdraw_discard(row)
    elif state is TaskState.RUNNING:
        # A worker of an earlier release leaves the column set when it starts a later attempt.
        was_prefetched = row.is_prefetched and len(row.workers) == 1
        if was_prefetched or was_released(
            earlier_receipt=row.receipt, receipt=receipt, was_last=row.is_last
        ):
            _assign(row, without_attempt(row))
        else:
            now = timezone.now()
            row.attempts = attempts_with(row, ended_at=now, next_at=now)
            _add_vanished_worker(row)


def without_attempt(row: TaskRow) -> dict[str, Any]:
    """Return the columns that undo the start of the row's latest attempt."""
    if len(row.workers) > 1:
        return {"workers": row.workers[:-1]}
    return {"workers": [], "started_at": None, "last_attempted_at": None}


def attempts_with(
    row: TaskRow, *, ended_at: datetime, next_at: datetime | None
) -> list[dict[str, int | None]]:
    """Return the row's `attempts` with its latest attempt, which has not succeeded."""
    failed = {
        "number": len(row.workers),
        "started_ms": _to_ms(row.last_attempted_at),
        "ended_ms": _to_ms(ended_at),
        "next_ms": _to_ms(next_at),
    }
    return [*(row.attempts or ()), failed][-ERRORS_MAX:]


def _add_vanished_worker(row: TaskRow) -> None:
    add_error(row, WorkerVanished, str(vanished_worker(row)))


def _to_ms(at: datetime | None) -> int | None:
    return None if at is None else round(at.timestamp() * 1000)


def _errors_with(row: TaskRow, path: str, traceback: str) -> list[dict[str, Any]]:
    return [*row.errors, {"exception_class_path": path, "traceback": traceback}][-ERRORS_MAX:]


def _escaped(text: str) -> str:
    return text.encode("ascii", "backslashreplace").decode()


def _assign(row: TaskRow, columns: Mapping[str, Any]) -> None:
    vars(row).update(columns)


def _record(row: TaskRow, event: TaskEvent, condition: Q, more: dict[str, Any], using: str) -> bool:
    """Apply `event` to the row if its state allows that, and if it meets `condition`."""
    now = timezone.now()
    changes = row_states.columns_after(event, now) | {"forget_at": prune_at()} | more
    # After a lost reply the write finds its own effect, and `task_finished` is still due.
    is_allowed = row_states.allowing(event, using=using) | Q(finished_at=now)
    return _save(row, condition & is_allowed, changes, using)


def _save(row: TaskRow, condition: Q, changes: Mapping[str, Any], using: str) -> bool:
    """Update the task's row if it meets `condition`, and only then the row in memory."""
    changed = copy(row)
    _assign(changed, changes)
    stored = {field: converted(changed, field, with_current_key) for field in changes}
    rows = TaskRow.objects.using(using).filter(condition, pk=row.pk)
    write: Callable[[], int] = partial(rows.update, **stored)
    if changes.get("status") == TaskResultStatus.FAILED and failures.handler_of(row) is not None:
        write = partial(_write_and_report, write, row, using)
    if not retry_during_outage(write, using=using):
        return False
    _assign(row, changes)
    return True


def _write_and_report(write: Callable[[], int], row: TaskRow, using: str) -> int:
    """Commit a final failure together with the task's `on_failure`."""
    with read_committed(using):
        if count := write():
            failures.report([row], using=using)
    hit("task.failure.recorded")
    return count


def prune_at(due: datetime | None = None) -> datetime:
    """Return when a row that changes now may be pruned."""
    retention = timedelta(milliseconds=conf.current().history_ms)
    now = timezone.now()
    return max(now, due or now) + retention
