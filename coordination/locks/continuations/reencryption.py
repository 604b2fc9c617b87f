"""Lists the columns that hold the encrypted tasks of continuations, for `concord reencrypt`."""

from collections.abc import Iterator
from functools import partial

from coordination import conf
from coordination.locks.continuations.tables import (
    ENCRYPTED_FIELDS,
    Continuation,
    encryption_context,
)
from coordination.security.column_scan import EncryptedColumn, Row, ValueSlot
from coordination.security.reencryption import ValueLocation


def locations() -> list[ValueLocation]:
    """Return the `Continuation` columns to re-encrypt when the encryption key changes.

    They hold the Celery signatures of a task that waits for a lock and of its `on_timeout` task.
    """
    rows = Continuation.objects.using(conf.current().transactions.using)
    return [
        EncryptedColumn(rows=rows, column=field, slots=partial(_signature, field)).location()
        for field in ENCRYPTED_FIELDS
    ]


def _signature(field: str, row: Row) -> Iterator[ValueSlot]:
    yield row, field, encryption_context(row["pk"], field)
