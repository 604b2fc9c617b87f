"""Lists the columns that hold the encrypted tasks of continuations, for `concord reencrypt`."""

from functools import partial
from typing import Any

from coordination import conf
from coordination.locks.continuations.tables import (
    ENCRYPTED_FIELDS,
    Continuation,
    encryption_context,
)
from coordination.security.clear_errors import hide
from coordination.security.column_scan import EncryptedColumn, Row
from coordination.security.reencryption import ValueLocation
from coordination.security.value_visits import ValueRewrite


def locations() -> list[ValueLocation]:
    """Return the `Continuation` columns to re-encrypt when the encryption key changes.

    They hold the Celery signatures of a task that waits for a lock and of its `on_timeout` task.
    """
    rows = Continuation.objects.using(conf.current().transactions.using)
    return [
        EncryptedColumn(rows=rows, column=field, convert=partial(_signature, field)).location()
        for field in ENCRYPTED_FIELDS
    ]


def reason_locations() -> list[ValueLocation]:
    """Return the column with the errors of failed tasks."""
    rows = Continuation.objects.using(conf.current().transactions.using).exclude(error="")
    fields = ("store", "name", "attempt")
    return [
        EncryptedColumn(rows=rows, column="error", context_fields=fields, convert=_error).location()
    ]


def _signature(field: str, change: ValueRewrite, row: Row) -> Any:
    return change.json(row[field], encryption_context(row["pk"], field))


def _error(change: ValueRewrite, row: Row) -> str:
    task = Continuation(id=row["pk"], store=row["store"], name=row["name"], attempt=row["attempt"])
    return hide(change, row["error"], task.failure_site(task.id))
