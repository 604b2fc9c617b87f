"""Updates the dashboard's tables of queues and messages with the changes from queue events."""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Any, Final

from coordination import conf
from coordination.base.observer.projections import RecordKeys
from coordination.base.observer.storage import record_moves
from coordination.base.observer.storage.record_format import BATCHES
from coordination.connections.django_db.database import Statement
from coordination.connections.django_db.query_plans import with_index_lookups
from coordination.kernel.events import StoreEvent
from coordination.kernel.timestamps import us_to_iso
from coordination.queues.core.events import OBJECT, queue_key_of_event
from coordination.queues.observe import projection
from coordination.queues.observe.projection import HISTORY_LENGTH, message_ids_of
from coordination.queues.observe.records import MessageRecord

MESSAGE_RECORDS_MAX: Final = 500_000
"""The number of most recent message records kept, across all queues."""
BUCKET_RETENTION_HOURS: Final = 6
PRUNE_BATCH_SIZE: Final = 5_000

# Incrementing cannot count an event twice, because only the observer that advanced the cursor
# applies it.
SAVE_QUEUES: Final = """
INSERT INTO concord_queue_record AS r
    (key, store, name, feed_seq, event_at, events, retried, refused)
SELECT key, split_part(key, ' ', 1), substr(key, strpos(key, ' ') + 1), feed_seq, event_at, events,
    retried, refused
FROM jsonb_to_recordset(%s::jsonb) AS x(key text, feed_seq bigint, event_at timestamptz,
    events bigint, retried bigint, refused bigint)
ON CONFLICT (key) DO UPDATE SET
    feed_seq = greatest(r.feed_seq, excluded.feed_seq),
    event_at = greatest(r.event_at, excluded.event_at),
    events = r.events + excluded.events,
    retried = r.retried + excluded.retried,
    refused = r.refused + excluded.refused
"""
_COLUMNS: Final[Mapping[str, str]] = {
    "key": "text",
    "message": "text",
    "event_id": "bigint",
    "changed_at": "timestamptz",
    "state": "text",
    "attempts": "int",
    "priority": "smallint",
    "group": "text",
    "taker": "text",
    "node": "text",
    "published_at": "timestamptz",
    "due_at": "timestamptz",
    "taken_at": "timestamptz",
    "until": "timestamptz",
    "ended_at": "timestamptz",
    "error": "text",
    "source": "text",
    "went_to": "text",
    "life": "jsonb",
}
_DEFAULTS: Final[Mapping[str, str]] = {
    "attempts": "0",
    "group": "''",
    "taker": "''",
    "node": "''",
    "error": "''",
    "source": "''",
    "went_to": "''",
}
"""Default column values for a message that has no record yet."""
_STATE_COLUMNS: Final = ("due_at", "until", "ended_at")
"""The `MessageRecord` columns that are always written together with `state`. For these columns,
null is a value to store and does not mean "unchanged".
"""


def _quoted(columns: Sequence[str], prefix: str = "") -> list[str]:
    return [f'{prefix}"{column}"' for column in columns]


def _assignment(column: str) -> str:
    if column in _STATE_COLUMNS:
        return f'"{column}" = CASE WHEN x.state IS NULL THEN r."{column}" ELSE x."{column}" END'
    if column == "attempts":
        return "attempts = greatest(0, coalesce(x.attempts, r.attempts - x.uncounted_attempts))"
    return f'"{column}" = coalesce(x."{column}", r."{column}")'


_APPEND_HISTORY = (
    f"life = jsonb_path_query_array(r.life || x.life, '$[last - {HISTORY_LENGTH - 1} to last]')"
)
_SPECIAL_COLUMNS = ("key", "message", "life", "event_id", "changed_at")
# Pruning may delete a row at any time. Only the observer that advanced the cursor inserts rows.
# The `|| ''` rules out the index on `key`, which would yield every message of the queue.
SAVE_HISTORIES: Final = f"""
MERGE INTO concord_message_record r
USING (SELECT * FROM jsonb_to_recordset(%s::jsonb) AS y(
    {", ".join(f'"{column}" {type_}' for column, type_ in _COLUMNS.items())},
    update_only boolean, uncounted_attempts int)) x
ON r.message = x.message AND r.key || '' = x.key
WHEN MATCHED AND x.event_id >= r.event_id THEN UPDATE SET
    {", ".join(_assignment(column) for column in _COLUMNS if column not in _SPECIAL_COLUMNS)},
    event_id = x.event_id, changed_at = x.changed_at, {_APPEND_HISTORY}
WHEN MATCHED THEN UPDATE SET {_APPEND_HISTORY}
WHEN NOT MATCHED AND NOT x.update_only THEN
    INSERT ({", ".join(_quoted(list(_COLUMNS)))})
    VALUES ({
    ", ".join(
        f'coalesce(x."{column}", {_DEFAULTS[column]})' if column in _DEFAULTS else f'x."{column}"'
        for column in _COLUMNS
    )
})
"""  # noqa: S608
# Keeps the packer away from the rows that `SAVE_HISTORIES` is about to update.
_LOCK_MESSAGES: Final = """
SELECT count(*) FROM unnest(%s::text[]) AS x(id), LATERAL (
    SELECT FROM concord_message_record WHERE message = x.id FOR KEY SHARE) r
"""

# Sampled columns are kept, because events cannot rebuild them.
CLEAR: Final = (
    Statement(
        "UPDATE concord_queue_record "
        "SET feed_seq = 0, event_at = NULL, events = 0, retried = 0, refused = 0"
    ),
    *record_moves.clear(MessageRecord.packing),
)
# Delete the oldest rows first, but keep old messages that changed recently. Use ARRAY(), because
# PostgreSQL may rerun an IN subquery per row and lock different rows.
_DELETE_OLD_MESSAGES: Final = """
DELETE FROM concord_message_record WHERE id = ANY(ARRAY(
    SELECT id FROM concord_message_record
    WHERE id = ANY(ARRAY(SELECT id FROM concord_message_record ORDER BY id LIMIT %s))
        AND changed_at < now() - %s * interval '1 day'
    FOR UPDATE SKIP LOCKED))
"""
# Ids are nearly consecutive, so the newest id gives the excess without counting the rows.
_MESSAGE_BATCHES: Final = f"{BATCHES} WHERE source = 'concord_message_record'"
_LAST_EXCESS_ID: Final = f"""greatest((SELECT max(id) FROM concord_message_record),
    (SELECT max(highest) FROM {_MESSAGE_BATCHES})) - %s"""  # noqa: S608
_DELETE_EXCESS_MESSAGES: Final = f"""
DELETE FROM concord_message_record WHERE id = ANY(ARRAY(
    SELECT id FROM concord_message_record WHERE id <= {_LAST_EXCESS_ID}
    ORDER BY id LIMIT %s FOR UPDATE SKIP LOCKED))
"""  # noqa: S608
_DELETE_EXCESS_BATCHES: Final = record_moves.remove_sql(
    MessageRecord.packing,
    batches=f"""id = ANY(ARRAY(SELECT id FROM {_MESSAGE_BATCHES} AND highest <= {_LAST_EXCESS_ID}
        ORDER BY highest LIMIT {record_moves.PRUNED_BATCHES_MAX}))""",  # noqa: S608
    records="true",
)
_DELETE_OLD_BUCKETS: Final = """
DELETE FROM concord_queue_bucket WHERE id = ANY(ARRAY(
    SELECT id FROM concord_queue_bucket WHERE start < now() - %s * interval '1 hour'
    ORDER BY start LIMIT %s))
"""


def prune_packed_messages() -> list[Statement]:
    """Return statements that each delete some old packed records, and select their number."""
    return [
        record_moves.remove_expired(MessageRecord.packing, conf.current().history_days),
        Statement(_DELETE_EXCESS_BATCHES, (MESSAGE_RECORDS_MAX,)),
    ]


class QueueProjection:
    """Applies queue events to the `QueueRecord` and `MessageRecord` tables, for `concord
    observe`.
    """

    object = OBJECT

    def load(self, _using: str, _names: Sequence[str]) -> Mapping[str, None]:
        """Return an empty mapping, because applying a queue event needs no previously saved
        record.
        """
        return {}

    def version(self, _record: None) -> int:
        """Return the version of the last applied event, which is always 1 for queue events.

        The event table numbers events per object, and treats each queue event as a separate object.
        """
        return 1

    def batch(self, _records: dict[str, None]) -> QueueBatch:
        """Start a batch of queue events."""
        return QueueBatch()

    def clear(self) -> list[Statement]:
        """Return the SQL statements that delete the dashboard's data derived from queue events."""
        return list(CLEAR)

    def prune(self) -> list[Statement]:
        """Return the statements that delete old `MessageRecord` and `QueueBucket` rows. Old events
        are deleted by `QueuePruner`.
        """
        return [
            Statement(_DELETE_OLD_MESSAGES, (PRUNE_BATCH_SIZE, conf.current().history_days)),
            Statement(_DELETE_EXCESS_MESSAGES, (MESSAGE_RECORDS_MAX, PRUNE_BATCH_SIZE)),
            Statement(_DELETE_OLD_BUCKETS, (BUCKET_RETENTION_HOURS, PRUNE_BATCH_SIZE)),
        ]


class QueueBatch:
    """Collects one batch of queue events. Implements `ProjectionBatch`."""

    def __init__(self) -> None:
        self._events: dict[str, list[StoreEvent]] = defaultdict(list)
        """The events of each queue, by the queue's key."""

    def apply(self, events: Sequence[StoreEvent]) -> None:
        """Add `events` to the batch."""
        for event in events:
            self._events[queue_key_of_event(event.name)].append(event)

    def row(self, event: StoreEvent) -> dict[str, Any]:
        """Return the event's summary for the live event feed."""
        return projection.summarize(event)

    def statements(self) -> list[Statement]:
        """Return the SQL statements that save the effects of the events.

        They update the `QueueRecord` and `MessageRecord` tables.
        """
        # Sort by key, so that two writers cannot deadlock.
        queues = sorted(self._events.items())
        # Messages keep their order of arrival, so that row ids reflect it.
        histories = projection.fold([events for _, events in queues])
        rows = [_queue_row(key, events) for key, events in queues]
        statements = [Statement(SAVE_QUEUES, (json.dumps(rows),))] if rows else []
        if histories:
            messages = json.dumps([history.as_row() for history in histories])
            ids = [history.message for history in histories]
            statements += with_index_lookups(Statement(_LOCK_MESSAGES, (ids,)))
            statements.append(record_moves.remove_named(MessageRecord.packing, ids, to_rows=True))
            statements += with_index_lookups(Statement(SAVE_HISTORIES, (messages,)))
        return statements

    def written(self) -> list[RecordKeys]:
        """Return the keys of the changed queues."""
        keys = sorted(self._events)
        return [RecordKeys("concord_queue_record", "key", keys)] if keys else []


def _queue_row(key: str, events: Sequence[StoreEvent]) -> dict[str, Any]:
    return {
        "key": key,
        "feed_seq": events[-1].seq,
        "event_at": us_to_iso(max(event.at_us for event in events)),
        "events": len(events),
        "retried": _message_count(events, "message.retried"),
        "refused": _message_count(events, "message.refused"),
    }


def _message_count(events: Sequence[StoreEvent], kind: str) -> int:
    return sum(len(message_ids_of(event)) for event in events if event.kind == kind)
