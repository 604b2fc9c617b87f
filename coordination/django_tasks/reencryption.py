"""Re-encrypts task results and the final steps of groups, for `concord reencrypt`.

A task's message is re-encrypted with its queue.
"""

from functools import partial
from typing import Any, Final

from django.db import connections

from coordination.connections.django_db.introspection import has_table
from coordination.connections.django_db.orm_isolation import retry_read_committed
from coordination.connections.django_db.replicas import is_replica
from coordination.django_tasks import row_encryption
from coordination.django_tasks.follow_ups.tables import TaskGroup
from coordination.django_tasks.tables import TaskRow
from coordination.exceptions import DecryptionFailed
from coordination.security import encryption
from coordination.security.column_scan import EncryptedColumn, Row
from coordination.security.reencryption import ScannedBatch, ValueLocation
from coordination.security.value_visits import ValueRewrite

PAGE_SIZE: Final = 100


def locations() -> list[ValueLocation]:
    """Return the places where `concord reencrypt` looks for the values of tasks. Does no I/O."""
    scans = {"task results": _scan, "task groups": _scan_groups}
    return [
        ValueLocation(name=f"{what} in database {using}", scan=partial(scan, using))
        for what, scan in scans.items()
        for using in connections.settings
    ]


def _scan_groups(using: str, cursor: str | None, rewrite: bool) -> ScannedBatch:
    if is_replica(using):
        return ScannedBatch()
    column = EncryptedColumn(
        rows=TaskGroup.objects.using(using).filter(finished_at=None),
        column="then_call",
        convert=_convert_final_step,
        context_fields=("then_id",),
    )
    return column.scan(cursor, rewrite)


def _convert_final_step(change: ValueRewrite, row: Row) -> dict[str, Any]:
    return row_encryption.converted_call(row["then_id"], row["then_call"], change.json)


def _scan(using: str, cursor: str | None, rewrite: bool) -> ScannedBatch:
    batch = ScannedBatch()
    if is_replica(using) or not has_table(using, TaskRow._meta.db_table):
        return batch
    page = list(TaskRow.objects.using(using).filter(pk__gt=cursor or "").order_by("pk")[:PAGE_SIZE])
    for row in page:
        _visit(row, batch, using=using, rewrite=rewrite)
    if len(page) == PAGE_SIZE:
        batch.cursor = page[-1].pk
    return batch


def _visit(row: TaskRow, batch: ScannedBatch, *, using: str, rewrite: bool) -> None:
    current, old_keys = encryption.current_key_id(), []

    def convert(stored: Any, context: str) -> Any:
        key_id = encryption.key_id_of(stored)
        try:
            clear = encryption.decrypt_json(stored, context)
        except DecryptionFailed:
            batch.unreadable += 1
        else:
            if key_id != current:
                old_keys.append(key_id)
                return encryption.encrypt_json(clear, context)
        batch.by_key[key_id] += 1
        return stored

    new = {field: row_encryption.converted(row, field, convert) for field in row_encryption.FIELDS}
    # A worker changes the status or the attempt's time whenever it writes a value or an error.
    unchanged = TaskRow.objects.using(using).filter(
        pk=row.pk, status=row.status, last_attempted_at=row.last_attempted_at
    )
    if row.progress is None:
        del new["progress"]  # the task may report its first meanwhile
    else:
        unchanged = unchanged.filter(progress=row.progress)
    if rewrite and old_keys and retry_read_committed(lambda: unchanged.update(**new), using=using):
        batch.rewritten += len(old_keys)
        batch.by_key[current] += len(old_keys)
    else:
        batch.by_key.update(old_keys)
