"""Converts a task's return value for its row, and keeps an atomic task's across a crash."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any, Final

from django.db import connections
from django.db.models import QuerySet
from django.db.models.expressions import RawSQL

from coordination import conf
from coordination.connections.database_errors import DATABASE_ERRORS, ErrorKind, classify
from coordination.connections.django_db.database import is_postgresql
from coordination.connections.django_db.deadlines import statement_deadline
from coordination.django_tasks import batched_results, value_encoding
from coordination.django_tasks.attempt_recorder import UnstorableResult
from coordination.django_tasks.database_retry import retry_during_outage
from coordination.django_tasks.framework import Task
from coordination.django_tasks.message_body import new_normalizer, normalized
from coordination.django_tasks.row_encryption import converted, with_current_key
from coordination.django_tasks.tables import TaskRow
from coordination.kernel.json_values import BODY_SETTING, trusted_json

# The caller of `stop()` locks the row, and may then wait for the task's rows. If the task's own
# transaction waited too, the database would break that deadlock by failing the caller.
_IF_FREE: Final = """
SELECT id FROM concord_task
WHERE id = %s AND current_setting('transaction_isolation') = 'read committed'
FOR NO KEY UPDATE SKIP LOCKED"""
LOCK_POLL_S: Final = 0.05
_PLAIN_SIZE_FACTOR: Final = 13
"""A normalizer counts 2 bytes for a number, whose JSON takes up to 25 with its comma."""


def to_stored(returned: Any, task: Task[..., Any]) -> Any:
    """Return the task's return value in storable form. Raises UnstorableResult."""
    if returned is None:
        return None
    limit = conf.current().queues.body_bytes_max
    what = f"the return value of task {task.module_path}"
    normalizer = new_normalizer()
    try:
        value = normalized(returned, what, normalizer)
        encoded = value_encoding.encode(value)
        if encoded is not value or normalizer.size * _PLAIN_SIZE_FACTOR > limit:
            trusted_json(encoded, what=what, bytes_max=limit, setting=BODY_SETTING)
    except (TypeError, ValueError, RecursionError) as error:
        raise UnstorableResult(error) from error
    # Older Concord releases cannot decode encoded values, so encode only if the JSON column needs
    # it.
    is_plain = encoded is value or value_encoding.is_plain(value, large_integers=True)
    return value if is_plain else encoded


def save_before_commit(
    row: TaskRow, value: Any, *, using: str, on_locked: Callable[[], object]
) -> bool:
    """Save an atomic task's return value before its commit, which no later attempt can repeat.

    `on_locked` may raise to end the wait for a locked row.
    Return False if the attempt must not commit. Raises UnstorableResult, or a database error.
    """
    if value is None and row.value is None:
        return True
    row.value = value
    rows = TaskRow.objects.using(using).filter(pk=row.pk)
    stored = converted(row, "value", with_current_key)
    try:
        if not is_postgresql(using):
            _wait_for_lock(rows, on_locked)
            rows.update(value=stored)
            return True
        free = RawSQL(_IF_FREE, [row.pk])  # noqa: S611 - a constant statement
        with statement_deadline(using):
            is_saved = rows.filter(pk__in=free).update(value=stored) == 1
        # At a stricter level, a transaction cannot update a row that a heartbeat has changed.
        return is_saved or batched_results.save_value(row, using=using)
    except DATABASE_ERRORS as error:
        if classify(error) not in (ErrorKind.BAD_VALUE, ErrorKind.CONSTRAINT):
            raise
        row.value = None
        raise UnstorableResult(error) from error


def _wait_for_lock(rows: QuerySet[TaskRow], on_locked: Callable[[], object]) -> None:
    """Lock the row by polling, so that this transaction is never part of a deadlock."""
    connection = connections[rows.db]
    if connection.in_atomic_block and connection.features.has_select_for_update_skip_locked:
        unlocked = rows.select_for_update(skip_locked=True).values_list("pk")
        while unlocked.first() is None and rows.exists():
            on_locked()
            time.sleep(LOCK_POLL_S)


def load(row: TaskRow, *, using: str) -> None:
    """Read the value that an earlier attempt has saved before its commit."""
    values = TaskRow.objects.using(using).filter(pk=row.pk).values_list("value", flat=True)
    row.value = retry_during_outage(values.first, using=using)
