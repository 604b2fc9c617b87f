"""Copies queue events from Redis and SQLite stores into the database's event table.

Under heavy load a store may delete old events before the importer has read them. Every imported
event carries a number, `era`, which the importer increments after such a loss. A change in `era`
tells the auditor that events are missing.
"""

from __future__ import annotations

from typing import Final

from coordination.kernel.timestamps import from_us
from coordination.observing.event_import.importer import EventImporter
from coordination.observing.event_import.repository import ImportRow
from coordination.observing.event_import.streams import ImportedEvent, ShardBatch
from coordination.queues.core.events import OBJECT, QueueChange, event_name

# Each event is a separate object, so its version is always 1. The cursor prevents duplicates.
INSERT_EVENTS: Final = """
INSERT INTO concord_event_row (kind, object, name, version, at, node, actor, data)
SELECT kind, 'queue', name, 1, at, node, actor, data FROM jsonb_to_recordset(%s::jsonb)
    AS x(place int, kind text, name text, at timestamptz, node text, actor text, data jsonb)
ORDER BY place ON CONFLICT (object, name, version) DO NOTHING
"""


class QueueImporter(EventImporter[QueueChange]):
    """Copies queue events from the stores to the event table.

    If a store deleted events before they were copied, the importer only records that events are
    missing. It does not reload the queues' state from the store.
    """

    object_type = OBJECT
    insert_sql = INSERT_EVENTS
    before_commit_failpoint = "queue-import.commit.before"
    after_commit_failpoint = "queue-import.commit.after"

    def event_rows(self, batch: ShardBatch[QueueChange]) -> list[ImportRow]:
        """Convert the new events of one of a store's event streams to rows for the event table."""
        return [_row(batch.alias, each) for each in batch.events]


def _row(alias: str, imported: ImportedEvent[QueueChange]) -> ImportRow:
    event = imported.event
    metadata = event.data.get("said")
    actor = metadata.get("actor") if isinstance(metadata, dict) else None
    return ImportRow(
        kind=event.kind,
        name=event_name(alias, event, position=imported.position, generation=imported.generation),
        at=from_us(event.at_us),
        node=event.node,
        actor=actor if isinstance(actor, str) else "",
        data={
            **event.data,
            "op": event.op,
            "position": imported.position,
            **({"version": event.version} if event.version else {}),
            **({"era": imported.generation} if imported.generation else {}),
        },
    )
