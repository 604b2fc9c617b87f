"""Saves and reads the progress that a running task reports."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING

from django.db import connections, transaction
from django.db.models import Q, QuerySet

from coordination.connections.database_errors import DATABASE_ERRORS, ErrorKind, classify
from coordination.connections.django_db.orm_isolation import read_committed
from coordination.django_tasks.row_encryption import (
    clear_or_placeholder,
    converted,
    with_current_key,
)
from coordination.django_tasks.tables import TaskRow
from coordination.kernel.text_sanitizer import storable
from coordination.queues.core.resent_ids import original_of

if TYPE_CHECKING:
    from coordination.queues.client.attempt import HandlerAttempt, Report


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskProgress:
    """What a task has last passed to `report_progress()`."""

    done: float
    total: float | None
    note: str


def of_row(row: TaskRow) -> TaskProgress | None:
    """Return the progress that a row has, if any. A placeholder replaces an unreadable note."""
    stored = converted(row, "progress", clear_or_placeholder)
    if stored is None:
        return None
    return TaskProgress(done=stored["done"], total=stored["total"], note=stored["note"])


def of_report(report: Report) -> TaskProgress:
    """Return the progress that a row has once `report` is saved."""
    _, done, total, note = report
    return TaskProgress(done=done, total=total, note=storable(note))


def save(reports: Mapping[HandlerAttempt, Report], *, using: str) -> None:
    """Save each report, unless its row has a later one or belongs to another attempt."""
    for attempt, report in reports.items():
        _save(attempt, report, using)


def save_unlocked(reports: Mapping[HandlerAttempt, Report], *, using: str) -> list[HandlerAttempt]:
    """Like `save`, but leave out locked rows. Return the attempts that were not left out."""
    if not connections[using].features.has_select_for_update_skip_locked:
        save(reports, using=using)
        return list(reports)
    rows = TaskRow.objects.using(using).filter(pk__in=[task_id(attempt) for attempt in reports])
    with read_committed(using):
        free = set(rows.select_for_update(skip_locked=True).values_list("pk", flat=True))
        saved = {attempt: reports[attempt] for attempt in reports if task_id(attempt) in free}
        save(saved, using=using)
    return list(saved)


def clear(attempt: HandlerAttempt, *, using: str) -> None:
    """Remove the progress from the row of the attempt's task."""
    row_of(attempt, using=using).update(progress=None)


def task_id(attempt: HandlerAttempt) -> str:
    """Return the id of the task that an attempt runs."""
    return original_of(attempt.delivery.id)


def row_of(attempt: HandlerAttempt, *, using: str) -> QuerySet[TaskRow]:
    """Select the task's row, provided that this is still its latest attempt."""
    rows = TaskRow.objects.using(using)
    return rows.filter(pk=task_id(attempt), receipt=attempt.delivery.receipt)


def _save(attempt: HandlerAttempt, report: Report, using: str) -> None:
    number, done, total, note = report
    receipt = attempt.delivery.receipt
    # The watcher's write may arrive after the task's own last one.
    is_older = Q(progress__isnull=True) | ~Q(progress__receipt=receipt)
    is_older |= Q(progress__number__lt=number)
    rows = row_of(attempt, using=using).filter(is_older)

    def write(text: str) -> None:
        content = {"done": done, "total": total, "note": text, "number": number, "receipt": receipt}
        row = TaskRow(id=task_id(attempt), progress=content)
        rows.update(progress=converted(row, "progress", with_current_key))

    note = storable(note)
    if note.isascii():
        write(note)
        return
    try:
        with transaction.atomic(using=using):
            write(note)
    except DATABASE_ERRORS as error:
        if classify(error) is not ErrorKind.BAD_VALUE:
            raise
        write(note.encode("ascii", "backslashreplace").decode())  # for the database's encoding
