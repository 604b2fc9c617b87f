"""Converts a task's return value for its row, and keeps an atomic task's across a crash."""

from __future__ import annotations

from typing import Any, Final

from django.db.models import BooleanField, Func

from coordination import conf
from coordination.connections.database_errors import DATABASE_ERRORS, ErrorKind, classify
from coordination.connections.django_db.database import is_postgresql
from coordination.connections.django_db.deadlines import statement_deadline
from coordination.django_tasks import batched_results, value_encoding
from coordination.django_tasks.attempt_recorder import UnstorableResult
from coordination.django_tasks.database_retry import retry_during_outage
from coordination.django_tasks.framework import Task, normalize_json
from coordination.django_tasks.row_encryption import converted, with_current_key
from coordination.django_tasks.tables import TaskRow
from coordination.kernel.json_values import BODY_SETTING, json_value

_IS_READ_COMMITTED: Final = Func(
    template="current_setting('transaction_isolation') = 'read committed'",
    output_field=BooleanField(),
)


def to_stored(returned: Any, task: Task[..., Any]) -> Any:
    """Return the task's return value in storable form. Raises UnstorableResult."""
    if returned is None:
        return None
    limit = conf.current().queues.body_bytes_max
    what = f"the return value of task {task.module_path}"
    try:
        value = normalize_json(returned)
        encoded = value_encoding.encode(value)
        json_value(encoded, what=what, bytes_max=limit, setting=BODY_SETTING)
    except (TypeError, ValueError, RecursionError) as error:
        raise UnstorableResult(error) from error
    # Older Concord releases cannot decode encoded values, so encode only if the JSON column needs
    # it.
    return value if value_encoding.is_plain(value, large_integers=True) else encoded


def save_before_commit(row: TaskRow, value: Any, *, using: str) -> bool:
    """Save an atomic task's return value before its commit, which no later attempt can repeat.

    Return False if the attempt must not commit. Raises UnstorableResult, or a database error.
    """
    if value is None and row.value is None:
        return True
    row.value = value
    rows = TaskRow.objects.using(using).filter(pk=row.pk)
    stored = converted(row, "value", with_current_key)
    try:
        if not is_postgresql(using):
            rows.update(value=stored)
            return True
        with statement_deadline(using):
            is_saved = rows.filter(_IS_READ_COMMITTED).update(value=stored) == 1
        # At a stricter level, a transaction cannot update a row that a heartbeat has changed.
        return is_saved or batched_results.save_value(row, using=using)
    except DATABASE_ERRORS as error:
        if classify(error) not in (ErrorKind.BAD_VALUE, ErrorKind.CONSTRAINT):
            raise
        row.value = None
        raise UnstorableResult(error) from error


def load(row: TaskRow, *, using: str) -> None:
    """Read the value that an earlier attempt has saved before its commit."""
    values = TaskRow.objects.using(using).filter(pk=row.pk).values_list("value", flat=True)
    row.value = retry_during_outage(values.first, using=using)
