"""Read one task's result, with its arguments, return value and errors."""

from __future__ import annotations

import json
from dataclasses import dataclass, replace
from typing import Any

from coordination.django_tasks.configured_backends import TaskBackends
from coordination.django_tasks.core import free_runs
from coordination.django_tasks.errors import (
    TaskCancelled,
    TaskDeadLettered,
    TaskDiscarded,
    TaskExpired,
    path_of,
)
from coordination.django_tasks.operator.details import due_at, find_task, task_values
from coordination.django_tasks.operator.last_errors import error_line, without_secrets
from coordination.django_tasks.operator.task_groups import GroupAddress, groups_of
from coordination.django_tasks.tables import TaskRow
from coordination.security.redaction import HiddenValue, redact, redact_text
from coordination.security.tracebacks import ERROR_CHARS_MAX, redact_traceback

from ..event_log.failures import FailureRow
from ..format.timestamps import epoch_ms
from ..limits import BODY_CHARS
from .policies import PolicyDescription, describe_policy
from .progress import ProgressBar, progress_bar
from .queries import all_tasks, to_row
from .rows import TaskResultRow, whole_ms


@dataclass(frozen=True, slots=True, kw_only=True)
class FormattedValue:
    """A value as indented JSON, and whether the text was truncated."""

    text: str
    is_cut: bool
    is_hidden: bool = False
    """Whether the caller has given a substitute for it, or for a part of it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskRunRow:
    """One call of a task: either an attempt, or a run that used none."""

    worker: str
    attempt: int | None = None
    free: free_runs.FreeRun | None = None
    started_ms: int | None = None
    duration_ms: int | None = None
    next_ms: int | None = None
    """When the retry after this attempt was due."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskResultDetail:
    """Everything that is stored about one task."""

    row: TaskResultRow
    backend: str
    priority: int
    message_id: str
    retries: int
    ending: str
    """Why the task ended, if the cause was not a failed attempt."""
    was_discarded: bool
    """Whether the task ended because its message was gone."""
    error: str
    """The class and message of the error, if the task has failed or waits for a retry."""
    stop_request: str
    progress: ProgressBar | None
    policy: PolicyDescription
    groups: tuple[GroupAddress, ...]
    run_after_ms: int | None
    pruned_ms: int | None
    runs: tuple[TaskRunRow, ...]
    """Newest first."""
    free_run_count: int
    omitted_runs: int
    args: FormattedValue
    kwargs: FormattedValue
    value: FormattedValue
    errors: tuple[FailureRow, ...]
    """The most recent failures, newest first."""


def find_task_result(backends: TaskBackends, result_id: str) -> TaskResultDetail | None:
    """Return a task's result, or None if it is unknown or was pruned. Raises DatabaseError.

    This works even if the task's function was renamed or removed. Only its policy is then unknown.
    """
    stored = find_task(backends, result_id, all_tasks)
    return None if stored is None else _detail(stored)


def _detail(stored: Any) -> TaskResultDetail:
    call = stored.call
    values = task_values(stored)
    run_after_ms = epoch_ms(due_at(call["run_after"]))
    errors = [without_secrets(error, values.secrets) for error in stored.errors]
    ending = "".join(error["traceback"] for error in errors[-1:] if _is_ending(error))
    free_run_count = free_runs.count(stored.free_runs)
    row = to_row(vars(stored))
    return TaskResultDetail(
        row=row,
        backend=call["backend"],
        priority=call["priority"],
        run_after_ms=run_after_ms,
        message_id=stored.message_id,
        retries=stored.retries,
        ending=redact_traceback(ending),
        was_discarded=bool(ending) and errors[-1]["exception_class_path"] == path_of(TaskDiscarded),
        error=_latest_error(errors) if row.state in ("retrying", "failed") else "",
        stop_request=redact_text(stored.stop_request or ""),
        progress=progress_bar(stored, values.secrets),
        policy=describe_policy(call),
        groups=tuple(groups_of(stored)),
        pruned_ms=epoch_ms(stored.forget_at),
        runs=_runs(stored, row),
        free_run_count=free_run_count,
        omitted_runs=free_run_count - len(stored.free_runs),
        args=format_value(values.args),
        kwargs=format_value(values.kwargs),
        value=format_value(values.value),
        errors=_failures(stored, errors),
    )


def _latest_error(all_errors: list[dict[str, str]]) -> str:
    errors = [error for error in all_errors if not _is_ending(error)]
    return error_line(errors[-1])[:ERROR_CHARS_MAX] if errors else ""


def _runs(stored: TaskRow, row: TaskResultRow) -> tuple[TaskRunRow, ...]:
    by_position = {
        (attempt, 0): _timed(TaskRunRow(worker=worker, attempt=attempt), stored, row)
        for attempt, worker in enumerate(stored.workers, start=1)
    }
    for run in stored.free_runs:
        by_position[run["attempts"], run["number"]] = TaskRunRow(worker=run["worker"], free=run)
    return tuple(by_position[position] for position in sorted(by_position, reverse=True))


def _timed(run: TaskRunRow, stored: TaskRow, row: TaskResultRow) -> TaskRunRow:
    """Add the times of an attempt. They are kept for the latest one, and for recent failures."""
    for failed in reversed(stored.attempts or ()):
        if failed["number"] == run.attempt:
            started_ms = failed["started_ms"]
            duration_ms = None if started_ms is None else max(0, failed["ended_ms"] - started_ms)
            return replace(
                run, started_ms=started_ms, duration_ms=duration_ms, next_ms=failed["next_ms"]
            )
    if run.attempt != row.attempts:
        return run
    duration_ms = row.duration_ms
    if stored.stop_request is not None and stored.finished_at and stored.last_attempted_at:
        duration_ms = whole_ms(stored.finished_at - stored.last_attempted_at)
    next_ms = row.due_ms if row.state == "retrying" else None
    return replace(run, started_ms=row.attempted_ms, duration_ms=duration_ms, next_ms=next_ms)


def _failures(stored: TaskRow, errors: list[dict[str, str]]) -> tuple[FailureRow, ...]:
    """Pair the errors with their attempts: each one that failed left an error."""
    unpaired = sum(not _is_ending(error) for error in errors)
    attempts = list(enumerate(stored.workers, start=1))
    if stored.status in ("RUNNING", "SUCCESSFUL") and len(attempts) > unpaired:
        attempts.pop()
    failed_at_ms = {failed["number"]: failed["ended_ms"] for failed in stored.attempts or ()}
    failures = []
    for error in reversed(errors):
        if _is_ending(error):
            # A stop ends an attempt that did not fail. A cancellation ends none.
            if failed_at_ms and len(attempts) > unpaired and len(attempts) not in failed_at_ms:
                attempts.pop()
            continue
        unpaired -= 1
        attempt, worker = attempts.pop() if attempts else (1, "")
        failures.append(
            FailureRow(
                error=error_line(error, with_module=True)[:ERROR_CHARS_MAX],
                traceback=redact_traceback(error["traceback"]),
                attempt=attempt,
                worker=worker,
                at_ms=failed_at_ms.get(attempt),
            )
        )
    return tuple(failures)


def _is_ending(error: dict[str, str]) -> bool:
    """Return whether an entry of `errors` belongs to no attempt, as when a task is cancelled."""
    endings = (TaskCancelled, TaskDeadLettered, TaskDiscarded, TaskExpired)
    return error["exception_class_path"] in map(path_of, endings)


def format_value(value: Any) -> FormattedValue:
    """Return a value for display, with its secrets masked."""
    masked = redact(value)
    is_hidden = isinstance(value, HiddenValue) and value.has_substitute
    is_substitute = is_hidden and isinstance(masked, str)
    text = masked if is_substitute else json.dumps(masked, ensure_ascii=False, indent=2)
    # A lone surrogate cannot be sent in a response.
    printable = text[:BODY_CHARS].encode(errors="backslashreplace").decode()
    return FormattedValue(text=printable, is_cut=len(text) > BODY_CHARS, is_hidden=is_hidden)
