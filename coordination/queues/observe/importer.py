"""Copies queue events from Redis and SQLite stores into the event log.

Under heavy load a store may delete old events before the importer has read them. Every imported
event carries a number, `era`, which the importer increments after such a loss. A change in `era`
tells the auditor that events are missing.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from coordination.base.observer.event_import.importer import EventImporter
from coordination.base.observer.event_import.streams import ImportedEvent, ShardBatch, StreamPage
from coordination.base.observer.event_ordering import count_within_limit
from coordination.kernel.events import StoreEvent
from coordination.queues.core.events import OBJECT, QueueChange, event_name

PAGE_MESSAGES_MAX: Final = 2_000
"""The most messages that the events of one stream shard cover in one batch."""


class QueueImporter(EventImporter[QueueChange]):
    """Imports queue events from the stores.

    If a store deleted events before they were imported, the importer only records that events are
    missing. It does not reload the queues' state from the store.
    """

    object_type = OBJECT
    before_commit_failpoint = "queue-import.commit.before"
    after_commit_failpoint = "queue-import.commit.after"
    batch_size = 500

    def convert(self, batch: ShardBatch[QueueChange]) -> list[StoreEvent]:
        """Convert the queue events read from one shard of a store to `StoreEvent`s."""
        return [_convert(batch.alias, each) for each in batch.events]

    def limit_page(self, page: StreamPage[QueueChange]) -> StreamPage[QueueChange]:
        """Shorten a page of events if together they cover too many messages for one batch."""
        # The first entry is usually the last one of the previous page.
        datas = (entry.event.data if entry.event else {} for entry in page.entries[1:])
        count = 1 + count_within_limit(datas, most=PAGE_MESSAGES_MAX)
        if count >= len(page.entries):
            return page
        return replace(page, entries=page.entries[:count], has_more=True)


def _convert(alias: str, imported: ImportedEvent[QueueChange]) -> StoreEvent:
    event = imported.event
    data = {**event.data, "op": event.op, "position": imported.position}
    if event.version:
        data["version"] = event.version
    if imported.generation:
        data["era"] = imported.generation
    metadata = data.get("said")
    actor = metadata.get("actor") if isinstance(metadata, dict) else None
    actor = actor if isinstance(actor, str) else ""
    name = event_name(alias, event, position=imported.position, generation=imported.generation)
    # Each event is a separate object, so its version is always 1.
    return StoreEvent(event.kind, OBJECT, name, 1, event.at_us, event.node, actor, data)
