"""Re-encrypts the copies of error texts in queue events, message records and delivery states."""

import json
import re
from contextlib import suppress
from functools import partial
from typing import Any, Final

from django.db import connections

from coordination import conf, registry
from coordination.base.observer.event_import.streams import entry_checksum
from coordination.connections.django_db import database
from coordination.connections.django_db.introspection import has_table
from coordination.connections.django_db.orm_isolation import read_committed
from coordination.connections.redis.store import RedisStore
from coordination.exceptions import NotSupportedByStore
from coordination.queues.core.events import CHECKSUM
from coordination.queues.observe.records import MessageRecord
from coordination.queues.stores.backends import queue_store
from coordination.queues.stores.message_encryption import binding
from coordination.queues.stores.message_reencryption import rewrite_encoded_error, rewrite_error
from coordination.queues.stores.redis.keys import SHARDS, events_key
from coordination.queues.stores.redis.store import RedisQueues
from coordination.queues.stores.tables import QueueEvent
from coordination.routers import has_locks
from coordination.security.column_scan import EncryptedColumn, Row
from coordination.security.redis_scan import replace_field, scan_keys
from coordination.security.reencryption import ScannedBatch, ValueLocation
from coordination.security.stream_scan import scan_stream
from coordination.security.value_visits import ValueRewrite

_HISTORY: Final = binding("event history")
"""What a copy is bound to if it was in clear text. No queue can have this name."""
_ERROR_KEYS: Final = ("error", "errors")
_SQLITE_FIELDS: Final = ("kind", "name", "at_us", "node")
_READ: Final = """
SELECT {key}, CASE WHEN strpos({column}::text, '"error') > 0 THEN {column}::text END FROM {table}
WHERE object = 'queue' AND {key} > %s ORDER BY {key} LIMIT {rows}"""
_REPLACE: Final = """
UPDATE {table} SET {column} = %s::json
WHERE object = 'queue' AND {key} = %s AND {column}::text = %s RETURNING 1"""
_ROWS: Final = {"table": "concord_event_row", "key": "id", "column": "data", "rows": "1000"}
_BATCHES: Final = {
    "table": "concord_event_batch",
    "key": "last_seq",
    "column": "body",
    "rows": "10",
}


def locations() -> list[ValueLocation]:
    """Return the places in the order in which the observer copies an error text between them."""
    found = []
    for alias in conf.current().stores:
        with suppress(NotSupportedByStore):
            found += _store_locations(alias)
    found += [
        ValueLocation(
            name=f"queue events in {table['table']} in database {using}",
            scan=partial(_scan_events, using, table),
        )
        for using in filter(has_locks, connections)
        for table in (_ROWS, _BATCHES)
    ]
    records = MessageRecord.unpacked.using(conf.current().transactions.using)
    return found + [
        EncryptedColumn(rows=records, column=column, convert=convert).location()
        for column, convert in (("error", _record_error), ("life", _record_history))
    ]


def event_data(change: ValueRewrite, data: dict[str, Any]) -> dict[str, Any]:
    """Return a queue event's data with its error texts converted."""
    return data | {key: _errors(change, data[key]) for key in _ERROR_KEYS if key in data}


def _errors(change: ValueRewrite, encoded: Any) -> Any:
    if isinstance(encoded, list):
        return [_errors(change, each) for each in encoded]
    return encoded and rewrite_encoded_error(change, encoded, _HISTORY)


def _store_locations(alias: str) -> list[ValueLocation]:
    store = queue_store(alias)
    if isinstance(store, RedisQueues):
        scan = partial(_scan_streams, registry.redis_store(alias))
        return [ValueLocation(name=f"queue event streams in store {alias}", scan=scan)]
    if store.database is None:
        name = f"delivery states of store {alias}"
        return [ValueLocation(name=name, scan=partial(_scan_delivery_states, alias))]
    if connections[store.database].vendor != "sqlite":
        return []
    rows = QueueEvent.objects.using(store.database)
    column = EncryptedColumn(
        rows=rows, column="data", context_fields=_SQLITE_FIELDS, convert=_sqlite_event
    )
    return [column.location()]


def _unimported(change: ValueRewrite, text: str, entry: bytes) -> str:
    """Convert the data of an entry in a store's own stream, keeping the entry's checksum."""
    if '"error' not in text or (new := event_data(change, data := json.loads(text))) == data:
        return text
    return json.dumps({CHECKSUM: entry_checksum(entry)} | new)


def _sqlite_event(change: ValueRewrite, row: Row) -> str:
    entry = json.dumps([row[name] for name in ("pk", *_SQLITE_FIELDS, "data")])
    return _unimported(change, row["data"], entry.encode())


def _redis_event(change: ValueRewrite, entry: bytes) -> bytes:
    *head, data = entry.decode().split("\n", 6)
    return "\n".join([*head, _unimported(change, data, entry)]).encode()


def _scan_streams(store: RedisStore, cursor: str | None, rewrite: bool) -> ScannedBatch:
    shard = int(cursor or 0)
    batch = scan_stream(store, events_key(shard), _redis_event, rewrite)
    batch.cursor = str(shard + 1) if shard + 1 < SHARDS else None
    return batch


def _scan_delivery_states(alias: str, cursor: str | None, rewrite: bool) -> ScannedBatch:
    """Scan the last errors of RabbitMQ's messages, which may outlive the messages in Redis."""
    names = queue_store(alias).names()  # raises if the AMQP library is not installed
    from coordination.queues.stores.rabbitmq.redis_delivery_state import key_stem

    store, start = registry.redis_store(conf.current().default), f"{key_stem(alias)}:"
    if not (prefixes := [f"{start}{name}}}:" for name in names]):
        return ScannedBatch()
    keys, cursor = scan_keys(store, f"{start}*}}:message:*".encode(), cursor, prefixes=prefixes)
    batch = ScannedBatch(cursor=cursor)
    for key in keys:
        if not key.endswith(b":held") and (old := store.call("HGET", key, "error")):
            queue = key.decode().removeprefix(start).rpartition("}:message:")[0]
            new = rewrite_error(change := ValueRewrite(batch), old.decode(), binding(queue))
            is_due = rewrite and change.has_changes
            change.count(is_saved=is_due and replace_field(store, key, "error", old, new) == new)
    return batch


def _scan_events(
    using: str, table: dict[str, str], cursor: str | None, rewrite: bool
) -> ScannedBatch:
    # Not through the `Event` view: an update there leaves the old text in its batch.
    if cursor is None and not has_table(using, table["table"]):
        return ScannedBatch()
    rows = database.rows(using, _READ.format_map(table), (int(cursor or -1),))
    batch = ScannedBatch(cursor=str(rows[-1][0]) if rows else None)
    for key, old in rows:
        if old is None:
            continue
        change, is_saved = ValueRewrite(batch), False
        new = (_batch_body if table is _BATCHES else event_data)(change, json.loads(old))
        if rewrite and change.has_changes:
            with read_committed(using):
                params = (json.dumps(new), key, old)
                is_saved = bool(database.rows(using, _REPLACE.format_map(table), params))
        change.count(is_saved=is_saved)
    return batch


def _batch_body(change: ValueRewrite, body: dict[str, Any]) -> dict[str, Any]:
    for index in {cell for key in _ERROR_KEYS for cell in body["data"].get(key, ())} - {None}:
        body["values"][index] = _errors(change, body["values"][index])
    return body


def _record_error(change: ValueRewrite, row: Row) -> str:
    error: str = row["error"]
    if re.fullmatch(r"(\w+ )?\[encrypted\]", error):  # an earlier release dropped the ciphertext
        return error
    return rewrite_error(change, error, _HISTORY)


def _record_history(change: ValueRewrite, row: Row) -> list[Row]:
    return [
        step | {"error": _record_error(change, step)} if step.get("error") else step
        for step in row["life"]
    ]
