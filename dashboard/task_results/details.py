"""Read one task's result, with its arguments, return value and errors."""

from __future__ import annotations

import json
from dataclasses import dataclass
from itertools import chain, repeat
from typing import Any

from coordination.connections.django_db.deadlines import statement_deadline
from coordination.django_tasks import value_encoding
from coordination.django_tasks.row_encryption import decrypt_for_display
from coordination.django_tasks.tables import TaskRow
from coordination.kernel.text_sanitizer import storable
from coordination.security.redaction import redact
from coordination.security.tracebacks import redact_traceback

from ..event_log.failures import FailureRow
from ..format.timestamps import epoch_ms
from ..limits import BODY_CHARS
from .backends import TaskBackends
from .rows import TaskResultRow, whole_ms


@dataclass(frozen=True, slots=True, kw_only=True)
class FormattedValue:
    """A value as indented JSON, and whether the text was truncated."""

    text: str
    is_cut: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskResultDetail:
    """Everything that is stored about one task."""

    row: TaskResultRow
    backend: str
    priority: int
    run_after_ms: int | None
    last_attempted_ms: int | None
    pruned_ms: int | None
    workers: tuple[str, ...]
    args: FormattedValue
    kwargs: FormattedValue
    value: FormattedValue
    errors: tuple[FailureRow, ...]
    """The most recent failures, newest first."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskValues:
    """The application's data in a task's result: decrypted and decoded, but not masked."""

    args: Any
    kwargs: Any
    value: Any
    errors: list[dict[str, str]]


def find_task_result(backends: TaskBackends, result_id: str) -> TaskResultDetail | None:
    """Return a task's result, or None if it is unknown or was pruned. Raises DatabaseError.

    The task's function is not imported, so this works even if it was renamed or removed.
    """
    stored = find_stored_task(backends, result_id)
    return None if stored is None else _detail(stored)


def find_stored_task(backends: TaskBackends, result_id: str) -> TaskRow | None:
    """Return a task's database row, decrypted for display, or None if there is none.

    Raises DatabaseError if a query fails.
    """
    for using in backends.databases:
        with statement_deadline(using):
            stored = TaskRow.objects.using(using).filter(pk=storable(result_id)).first()
        if stored is not None:
            decrypt_for_display(stored)
            return stored
    return None


def task_values(stored: TaskRow) -> TaskValues:
    """Return the arguments, return value and errors of a task."""
    return TaskValues(
        args=value_encoding.decode(stored.call["args"]),
        kwargs=value_encoding.decode(stored.call["kwargs"]),
        value=value_encoding.decode(stored.value),
        errors=stored.errors,
    )


def _detail(stored: TaskRow) -> TaskResultDetail:
    # These modules need the tasks framework, which is optional.
    from coordination.django_tasks import message_body, results

    # The run time of an attempt whose worker was lost is unknown.
    attempted, finished = stored.last_attempted_at, stored.finished_at
    duration = finished - attempted if finished and attempted else None
    results.fail_if_worker_lost(stored)
    call, values = stored.call, task_values(stored)
    return TaskResultDetail(
        row=TaskResultRow(
            id=stored.id,
            status=stored.status.lower(),
            task=str(call["task"]).removesuffix(message_body.ENCODED),
            queue=str(call["queue"]),
            attempts=len(stored.workers),
            enqueued_ms=epoch_ms(stored.enqueued_at) or 0,
            started_ms=epoch_ms(stored.started_at),
            finished_ms=epoch_ms(stored.finished_at),
            duration_ms=whole_ms(duration),
        ),
        backend=call["backend"],
        priority=call["priority"],
        run_after_ms=epoch_ms(call["run_after"]),
        last_attempted_ms=epoch_ms(stored.last_attempted_at),
        pruned_ms=epoch_ms(stored.forget_at),
        workers=tuple(stored.workers),
        args=_format_value(values.args),
        kwargs=_format_value(values.kwargs),
        value=_format_value(values.value),
        errors=_failures(stored),
    )


def _failures(stored: TaskRow) -> tuple[FailureRow, ...]:
    """Pair the errors with their attempts: each one that ended without success left an error."""
    attempts = list(enumerate(stored.workers, start=1))
    if stored.status in ("RUNNING", "SUCCESSFUL") and len(attempts) > len(stored.errors):
        attempts.pop()
    return tuple(
        FailureRow(
            error=error["exception_class_path"],
            traceback=redact_traceback(error["traceback"]),
            attempt=attempt,
            worker=worker,
        )
        for error, (attempt, worker) in zip(
            reversed(stored.errors), chain(reversed(attempts), repeat((1, ""))), strict=False
        )
    )


def _format_value(value: Any) -> FormattedValue:
    text = json.dumps(redact(value), ensure_ascii=False, indent=2)
    # A lone surrogate cannot be sent in a response.
    printable = text[:BODY_CHARS].encode(errors="backslashreplace").decode()
    return FormattedValue(text=printable, is_cut=len(text) > BODY_CHARS)
