"""Scans the events of transactions for `concord reencrypt`, in rows and in batches.

It avoids the `Event` view, where an update leaves the old value in its batch.
"""

import json
from collections.abc import Callable
from copy import deepcopy
from functools import partial
from typing import Any, Final

from coordination.base.observer.storage.batch_format import decode_batch
from coordination.base.observer.storage.named_events import replace_batch
from coordination.base.observer.storage.reading import BATCH_JSON
from coordination.connections.django_db import database
from coordination.connections.django_db.introspection import has_table
from coordination.connections.django_db.orm_isolation import read_committed
from coordination.security.column_scan import BATCH_ROWS, Row
from coordination.security.reencryption import ScannedBatch, ValueLocation
from coordination.security.value_visits import ValueRewrite

Convert = Callable[[ValueRewrite, Row], Any]

_ROWS: Final = f"""
SELECT id, name, kind, data::text FROM concord_event_row
WHERE object = 'transaction' AND id > %s ORDER BY id LIMIT {BATCH_ROWS}"""  # noqa: S608
_REPLACE_ROW: Final = """
UPDATE concord_event_row SET data = %s::jsonb WHERE id = %s AND data::text = %s RETURNING 1"""
_NEXT_BATCH: Final = f"""
SELECT last_seq, {BATCH_JSON}::text FROM concord_event_batch
WHERE object = 'transaction' AND last_seq > %s ORDER BY last_seq LIMIT 1"""  # noqa: S608
_LOCK_UNCHANGED: Final = f"""
SELECT 1 FROM concord_event_batch
WHERE object = 'transaction' AND last_seq = %s AND {BATCH_JSON}::text = %s FOR UPDATE"""  # noqa: S608


def event_locations(using: str, convert: Convert) -> list[ValueLocation]:
    """Return the rows before the batches, so that a scan finds an event that is being packed."""
    if not database.is_postgresql(using):
        return []
    return [
        ValueLocation(name=f"{name} in database {using}", scan=partial(scan, using, convert))
        for name, scan in (
            ("concord_event.data", _scan_rows),
            ("transaction events in concord_event_batch", _scan_batch),
        )
    ]


def _scan_rows(using: str, convert: Convert, cursor: str | None, rewrite: bool) -> ScannedBatch:
    rows = _read(using, _ROWS, cursor)
    scanned = ScannedBatch(cursor=str(rows[-1][0]) if len(rows) == BATCH_ROWS else None)
    for id_, name, kind, old in rows:
        change = ValueRewrite(scanned, will_save=rewrite)
        new = convert(change, {"name": name, "kind": kind, "data": json.loads(old)})
        is_saved = False
        if rewrite and change.has_changes:
            with read_committed(using):
                params = (json.dumps(new), id_, old)
                is_saved = bool(database.rows(using, _REPLACE_ROW, params))
        change.count(is_saved=is_saved)
    return scanned


def _scan_batch(using: str, convert: Convert, cursor: str | None, rewrite: bool) -> ScannedBatch:
    rows = _read(using, _NEXT_BATCH, cursor)
    if not rows:
        return ScannedBatch()
    ((last_seq, old),) = rows
    scanned = ScannedBatch(cursor=str(last_seq))
    change = ValueRewrite(scanned, will_save=rewrite)
    events = decode_batch(json.loads(old))
    for event in events:
        # Decoded events share equal values, but a ciphertext is bound to one transaction.
        data = deepcopy(event.data)
        event.data = convert(change, {"name": event.name, "kind": event.kind, "data": data})
    is_saved = False
    if rewrite and change.has_changes:
        with read_committed(using):
            if database.rows(using, _LOCK_UNCHANGED, (last_seq, old)):
                database.run(using, replace_batch("transaction", last_seq, events))
                is_saved = True
    change.count(is_saved=is_saved)
    return scanned


def _read(using: str, sql: str, cursor: str | None) -> list[tuple[Any, ...]]:
    if cursor is None and not has_table(using, "concord_event_row"):
        return []
    return database.rows(using, sql, (int(cursor or -1),))
