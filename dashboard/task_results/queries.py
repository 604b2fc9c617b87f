"""Database queries for the dashboard's list of background task results.

They read the table in which the `TASKS` backend saves results. They do not use the tables that
`concord observe` builds from events.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from django.db.models import Case, DurationField, F, Q, QuerySet, When

from coordination.django_tasks.operator import scopes
from coordination.django_tasks.operator.arguments import read_arguments, read_secrets
from coordination.django_tasks.operator.details import due_at
from coordination.django_tasks.operator.last_errors import read_last_errors
from coordination.django_tasks.operator.states import (
    attempt_count,
    in_states,
    is_stopping,
    listed_tasks,
)
from coordination.django_tasks.tables import TaskRow, call_text
from coordination.security.encryption import key_id_of

from ..database import query_timeout
from ..format.timestamps import epoch_ms, epoch_us
from .progress import ProgressBar, progress_bar
from .rows import TaskResultRow, whole_ms

_ARGUMENT_CHARS: Final = 200
FIELDS: Final = (
    "id",
    "state",
    "task",
    "queue_name",
    "attempt_count",
    "last_attempted_at",
    "enqueued_at",
    "run_after",
    "started_at",
    "ended_at",
    "duration",
    "skipped",
    "next_attempt_at",
    "stop_request",
    "has_expired",
)
"""The fields and annotations that are read for each row of the task result list.

Arguments and tracebacks are left out, because they can be large.
"""


def all_tasks(using: str) -> QuerySet[Any]:
    """Return a database's tasks, annotated with the columns of the list."""
    is_lost = Q(status="RUNNING") & in_states(["failed"], using=using)
    # A task that was cancelled or lost its worker did not finish with its last attempt.
    is_untimed = Q(is_cancelled=True) | Q(finished_at=F("heard_until"))
    tasks: QuerySet[Any] = listed_tasks(using).annotate(
        attempt_count=attempt_count(),
        run_after=call_text("run_after"),
        skipped=call_text("skipped"),
        ended_at=Case(When(is_lost, then="heard_until"), default="finished_at"),
        duration=Case(
            When(is_untimed, then=None),
            default=F("finished_at") - F("last_attempted_at"),
            output_field=DurationField(),
        ),
    )
    return tasks


def with_texts(rows: Sequence[TaskResultRow], *, using: str) -> list[TaskResultRow]:
    """Add the start of each row's arguments, and its progress or its error."""
    lines = read_arguments([row.id for row in rows], using=using)
    starts = {task_id: line and line[:_ARGUMENT_CHARS] for task_id, line in lines.items()}
    failing = [row.id for row in rows if row.state in ("retrying", "failed")]
    errors = read_last_errors(failing, using=using)
    bars = _read_bars([row.id for row in rows if row.state == "running"], using)
    return [
        replace(
            row,
            arguments=starts.get(row.id),
            error=errors.get(row.id, ""),
            progress=bars.get(row.id),
        )
        for row in rows
    ]


def _read_bars(ids: Sequence[str], using: str) -> dict[str, ProgressBar | None]:
    rows = list(TaskRow.objects.using(using).filter(pk__in=ids).only("progress"))
    for stored in rows:
        # Like arguments and errors, a note is not decrypted for a list.
        if stored.progress and key_id_of(stored.progress["note"]):
            stored.progress["note"] = ""
    noted = [stored.pk for stored in rows if stored.progress and stored.progress["note"]]
    secrets = read_secrets(noted, using=using)
    return {stored.pk: progress_bar(stored, secrets.get(stored.pk)) for stored in rows}


def count_by_state(using: str) -> dict[str, int]:
    """Count the tasks in each state, to just above `COUNT_MAX`. Raises QueryTimeoutError."""
    with query_timeout():
        return scopes.count_by_state(using)


def to_row(record: Mapping[str, Any]) -> TaskResultRow:
    """Build a row of the task result list from a database record with the keys in `FIELDS`."""
    return TaskResultRow(
        id=record["id"],
        state=record["state"],
        task=record["task"],
        queue=record["queue_name"],
        attempts=record["attempt_count"],
        enqueued_us=epoch_us(record["enqueued_at"]) or 0,
        due_ms=_due_ms(record),
        started_ms=epoch_ms(record["started_at"]),
        attempted_ms=epoch_ms(record["last_attempted_at"]),
        finished_ms=epoch_ms(record["ended_at"]),
        duration_ms=whole_ms(record["duration"]),
        was_skipped=record["state"] == "successful" and bool(record["skipped"]),
        has_expired=bool(record["has_expired"]),
        is_stopping=is_stopping(record["state"], record["stop_request"]),
    )


def _due_ms(record: Mapping[str, Any]) -> int | None:
    if record["state"] == "scheduled":
        return epoch_ms(due_at(record["run_after"]))
    retry_at = record["next_attempt_at"]
    if record["state"] != "retrying" or retry_at is None:
        return None
    # A lost worker, or one of an earlier release, leaves the time of the previous retry.
    return epoch_ms(retry_at) if retry_at > record["last_attempted_at"] else None
