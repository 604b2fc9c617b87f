"""Packs the events of audited transactions into batches. Any number of packers may run.

The packer follows the feed, because readers need batches whose positions do not overlap. An event
that it passes stays a row.
"""

from __future__ import annotations

from itertools import takewhile
from typing import Final, NamedTuple

from coordination import conf, failpoints
from coordination.base.observer.cursors import move_cursor
from coordination.base.observer.storage.named_events import index_batch
from coordination.base.observer.storage.reading import ROW_JSON, parse_rows
from coordination.base.observer.storage.record_packer import PACKED_SHARE
from coordination.base.observer.storage.writing import insert_batch
from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement
from coordination.connections.django_db.orm_isolation import read_committed
from coordination.transactions.observe.writer import OPERATOR_EVENT

CURSOR: Final = "transaction-packed"
BATCH_EVENTS_MIN: Final = 50
BATCH_EVENTS_MAX: Final = 300
"""Reading one transaction's events decodes their whole batch."""
DATA_BYTES_MAX: Final = 8_000
AUDIT_WAIT_S: Final = 3_600
"""How long one unaudited transaction may keep the later ones from being packed."""

_CREATE_CURSOR: Final = """
INSERT INTO concord_cursor (name, seq, epoch)
SELECT %s, 0, '' WHERE NOT EXISTS (SELECT FROM concord_cursor WHERE name = %s)
ON CONFLICT DO NOTHING"""
_POSITION: Final = f"SELECT seq FROM concord_cursor WHERE name = '{CURSOR}'"  # noqa: S608
_LOCK_CURSOR: Final = f"{_POSITION} AND seq = %s FOR UPDATE SKIP LOCKED"
# An operator's event keeps its row, as in `base/observer/storage/writing.py`.
_PAGE: Final = f"""
SELECT e.id, e.seq,
    t.is_audited AND e.kind <> '{OPERATOR_EVENT}' AND e.at > now() - %s * interval '1 millisecond'
        AND octet_length(e.data::text) <= {DATA_BYTES_MAX},
    NOT t.is_audited AND e.at > now() - interval '{AUDIT_WAIT_S} s'
FROM (SELECT * FROM concord_event_row WHERE seq > ({_POSITION})
    ORDER BY seq LIMIT {BATCH_EVENTS_MAX}) e
LEFT JOIN LATERAL (
    SELECT audited_at IS NOT NULL AS is_audited FROM concord_transaction
    WHERE e.object = 'transaction' AND gid = e.name LIMIT 1) t ON true
ORDER BY e.seq"""  # noqa: S608
_TAKE: Final = f"""
WITH taken AS (
    DELETE FROM concord_event_row WHERE id = ANY(ARRAY(
        SELECT id FROM concord_event_row WHERE id = ANY(%s::bigint[]) FOR UPDATE SKIP LOCKED))
    RETURNING *
) SELECT json_agg({ROW_JSON} ORDER BY seq)::text FROM taken"""  # noqa: S608


class _PackingCandidate(NamedTuple):
    id: int
    seq: int
    is_packable: bool | None
    awaits_audit: bool | None


def pack_events(using: str) -> int:
    """Pack one batch. Return 0 once no full batch is left. Raises like `database.run`."""
    within_ms = conf.current().transactions.retention_ms * PACKED_SHARE
    _, position, page = database.run(
        using,
        Statement(_CREATE_CURSOR, (CURSOR, CURSOR)),
        Statement(_POSITION),
        Statement(_PAGE, (within_ms,)),
    )
    candidates = map(_PackingCandidate._make, page.rows)
    ready = list(takewhile(lambda row: not row.awaits_audit, candidates))
    if len(ready) < BATCH_EVENTS_MIN:
        return 0
    ((after,),) = position.rows
    ids = [row.id for row in ready if row.is_packable]
    with read_committed(using):
        if not database.rows(using, _LOCK_CURSOR, (after,)):
            return 0
        events = parse_rows(database.value(using, _TAKE, (ids,)))
        failpoints.hit("pack.batch.before")
        batch = [insert_batch(events), index_batch(events)] if events else []
        database.run(using, *batch, move_cursor(CURSOR, before=after, after=ready[-1].seq))
    return len(ready) if len(ready) == BATCH_EVENTS_MAX else 0
