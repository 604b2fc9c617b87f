"""Encodes and decodes the events that counter stores emit. Does no I/O."""

import json
from collections.abc import Mapping
from typing import Any

from coordination.counters.core.types import (
    DELETED,
    NO_BOUNDS,
    Bounds,
    CounterChange,
    CounterHistoryEntry,
    CounterOperation,
    CounterRules,
)
from coordination.kernel.names import quote_name, split_quoted_name
from coordination.kernel.timestamps import from_us


def counter_key(store: str, name: str, shard: int = 0) -> str:
    """Return the key that identifies one shard of a counter in events and dashboard tables.

    The key is "<store> <name> <shard>". For shard 0 the number is omitted, and that shorter key
    also identifies the counter as a whole.
    """
    key = f"{store} {quote_name(name)}"
    return f"{key} {shard}" if shard else key


def parse_counter_key(key: str) -> tuple[str, str, int]:
    """Split a key that `counter_key` built into `(store alias, counter name, shard number)`."""
    store, _, fields = key.partition(" ")
    name, shard = split_quoted_name(fields)
    if shard and not (shard.isascii() and shard.isdigit()):
        return store, fields, 0  # PostgreSQL does not quote names before migration 0027
    return store, name, int(shard or 0)


def event_note(rules: CounterRules, change: CounterChange | None = None) -> dict[str, Any]:
    """Return the extra data to store with a counter event.

    This is the counter's initial value and shards, unless they are the defaults. For an operator's
    manual change, it also has the actor and the reason. The store adds a `bounds_note`.
    """
    note: dict[str, Any] = {}
    if rules.initial:
        note["initial"] = rules.initial
    if rules.shards > 1:
        note["shards"] = rules.shards
    if change is not None and change.actor:
        note |= {"actor": change.actor, "reason": change.reason}
    if change is not None and change.operation is CounterOperation.DELETE:
        note["deleted"] = True
    return note


def bounds_note(*, checked: Bounds, saved: Bounds) -> dict[str, Any]:
    """Return an event's data about the bounds that its change was checked against, and has left."""
    note: dict[str, Any] = {
        option: bound for option, bound in checked._asdict().items() if bound is not None
    }
    if saved != NO_BOUNDS:
        note["bounds"] = list(saved)
    return note


def checked_bounds(data: Mapping[str, Any]) -> Bounds:
    """Return the bounds that the change with this event data was checked against."""
    return Bounds(data.get("minimum"), data.get("maximum"))


def saved_bounds(data: Mapping[str, Any]) -> Bounds:
    """Return the counter's bounds after the change. Up to 0.9, an event has only its caller's."""
    return Bounds(*data["bounds"]) if "bounds" in data else checked_bounds(data)


def is_deletion(data: Mapping[str, Any]) -> bool:
    """Return whether the event with this data leaves its counter deleted."""
    return bool(data.get("deleted"))


def change_kind(kind: str, data: Mapping[str, Any]) -> str:
    """Return the kind to show for an event. A deletion is stored as a reset."""
    return DELETED if is_deletion(data) else kind


def json_prefix(note: Mapping[str, Any]) -> str:
    """Serialise an event's extra data as JSON members without braces, followed by a comma.

    emit_event.lua inserts this text at the start of the event's JSON object.
    """
    return json.dumps(note, separators=(",", ":"))[1:-1] + "," if note else ""


def parse_packed(packed: str) -> tuple[str, CounterHistoryEntry]:
    """Parse an event that emit_event.lua wrote. Return the counter's name and the change.

    Raises ValueError if the text is not such an event.
    """
    kind, _object, name, at_us, node, op_id, version, data = packed.split("\n", 7)
    fields = json.loads(data) | {"id": op_id}
    return name, history_entry(fields, kind=kind, version=int(version), at_us=int(at_us), node=node)


def history_entry(
    data: Mapping[str, Any], *, kind: str, version: int, at_us: int, node: str
) -> CounterHistoryEntry:
    """Convert a counter event's `data` and metadata to an entry of the counter's history."""
    return CounterHistoryEntry(
        version=version,
        kind=change_kind(kind, data),
        at=from_us(at_us),
        node=node,
        op_id=data["id"],
        before=int(data["before"]),
        after=int(data["after"]),
        shard=int(data.get("shard", 0)),
        actor=data.get("actor", ""),
        reason=data.get("reason", ""),
    )
