"""Read one task's result, with its arguments, return value and errors."""

from __future__ import annotations

import json
from dataclasses import dataclass
from itertools import chain, repeat
from typing import Any

from coordination.django_tasks.configured_backends import TaskBackends
from coordination.django_tasks.core import free_runs
from coordination.django_tasks.errors import TaskCancelled
from coordination.django_tasks.operator.details import due_at, find_task, task_values
from coordination.django_tasks.tables import TaskRow
from coordination.security.redaction import redact
from coordination.security.tracebacks import redact_traceback

from ..event_log.failures import FailureRow
from ..format.timestamps import epoch_ms
from ..limits import BODY_CHARS
from .queries import to_row
from .rows import TaskResultRow


@dataclass(frozen=True, slots=True, kw_only=True)
class FormattedValue:
    """A value as indented JSON, and whether the text was truncated."""

    text: str
    is_cut: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskRunRow:
    """One call of a task: either an attempt, or a run that used none."""

    worker: str
    attempt: int | None = None
    free: free_runs.FreeRun | None = None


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

    The task's function is not imported, so this works even if it was renamed or removed.
    """
    stored = find_task(backends, result_id)
    return None if stored is None else _detail(stored)


def _detail(stored: Any) -> TaskResultDetail:
    # A task that was cancelled or lost its worker did not finish with its last attempt.
    is_timed = not stored.is_cancelled and stored.finished_at not in (None, stored.heard_until)
    attempted = stored.last_attempted_at
    duration = stored.finished_at - attempted if is_timed and attempted else None
    call = stored.call
    values = task_values(stored)
    run_after_ms = epoch_ms(due_at(call["run_after"]))
    ending = "".join(error["traceback"] for error in stored.errors[-1:] if _is_ending(error))
    free_run_count = free_runs.count(stored.free_runs)
    annotations = {
        "skipped": call.get("skipped"),
        "attempts": len(stored.workers),
        "run_after": call["run_after"],
        "ended_at": stored.finished_at,
        "duration": duration,
    }
    return TaskResultDetail(
        row=to_row(vars(stored) | annotations),
        backend=call["backend"],
        priority=call["priority"],
        run_after_ms=run_after_ms,
        message_id=stored.message_id,
        retries=stored.retries,
        ending=redact_traceback(ending),
        pruned_ms=epoch_ms(stored.forget_at),
        runs=_runs(stored),
        free_run_count=free_run_count,
        omitted_runs=free_run_count - len(stored.free_runs),
        args=_format_value(values.args),
        kwargs=_format_value(values.kwargs),
        value=_format_value(values.value),
        errors=_failures(stored),
    )


def _runs(stored: TaskRow) -> tuple[TaskRunRow, ...]:
    by_position = {
        (attempt, 0): TaskRunRow(worker=worker, attempt=attempt)
        for attempt, worker in enumerate(stored.workers, start=1)
    }
    for run in stored.free_runs:
        by_position[run["attempts"], run["number"]] = TaskRunRow(worker=run["worker"], free=run)
    return tuple(by_position[position] for position in sorted(by_position, reverse=True))


def _failures(stored: TaskRow) -> tuple[FailureRow, ...]:
    """Pair the errors with their attempts: each one that ended without success left an error."""
    errors = [error for error in stored.errors if not _is_ending(error)]
    attempts = list(enumerate(stored.workers, start=1))
    if stored.status in ("RUNNING", "SUCCESSFUL") and len(attempts) > len(errors):
        attempts.pop()
    return tuple(
        FailureRow(
            error=error["exception_class_path"],
            traceback=redact_traceback(error["traceback"]),
            attempt=attempt,
            worker=worker,
        )
        for error, (attempt, worker) in zip(
            reversed(errors), chain(reversed(attempts), repeat((1, ""))), strict=False
        )
    )


def _is_ending(error: dict[str, str]) -> bool:
    """Return whether an entry of `errors` belongs to no attempt, as when a task is cancelled."""
    return error["exception_class_path"].startswith(f"{TaskCancelled.__module__}.")


def _format_value(value: Any) -> FormattedValue:
    text = json.dumps(redact(value), ensure_ascii=False, indent=2)
    # A lone surrogate cannot be sent in a response.
    printable = text[:BODY_CHARS].encode(errors="backslashreplace").decode()
    return FormattedValue(text=printable, is_cut=len(text) > BODY_CHARS)
