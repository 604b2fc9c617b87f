"""Encodes events as a row of `concord_event_batch`, and decodes them again. Does no I/O.

A batch stores one column per field, so that PostgreSQL compresses it well. The view
`concord_batched_event` decodes the same format in SQL, and stored batches must stay readable.

    offsets   each event's `seq`, minus the batch's `first_seq`
    ages      the batch's `newest_us`, minus each event's time
    removed   the ranges of `seq` that were deleted through the view `concord_event`
    body      a JSON object:
        id                each event's id, minus its offset
        version           each event's version
        kind, name, node  indexes into `values`
        actor             likewise; left out if no event has an actor
        data              a column for each key of the events' data; null if an event lacks the key
        codings           for each key, what its column holds: "number" (the integer itself), "time"
                          (the integer minus the event's time) or "value" (an index into `values`)
        values            each distinct value once
"""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import chain, repeat
from typing import Any, Final

from coordination.kernel.events import StoreEvent

NEAR_US: Final = 10**13
"""An integer this close to its event's time, such as an expiry, is stored as a difference."""

_ABSENT: Final = ...
"""Stands for a key that an event's data lacks. None is a value that must be stored."""
_RANGE: Final = re.compile(r"\[(\d+),(\d+)\)")
_dump: Final = json.JSONEncoder(separators=(",", ":"), check_circular=False).encode


@dataclass(frozen=True, slots=True, kw_only=True)
class EncodedBatch:
    """The column values for a new row of `concord_event_batch`, which stores many events.

    `offsets` and `ages` are PostgreSQL array literals, and `body` is JSON text.
    """

    newest_us: int
    offsets: str
    ages: str
    body: str


class _ValueTable:
    """Lists each distinct value of a batch once, so that events can refer to it by index."""

    def __init__(self) -> None:
        self.values: list[Any] = []
        self._indexes: dict[object, int | None] = {_ABSENT: None}

    def indexes(self, column: list[Any]) -> list[int | None]:
        """Return the index in `self.values` of each item of `column`, appending new values."""
        # Lists and dicts are not hashable, and True would equal 1.
        keys = [v if type(v) is str or v is _ABSENT else (repr(v),) for v in column]
        indexes = self._indexes
        for key, value in dict(zip(keys, column, strict=True)).items():
            if key not in indexes:
                indexes[key] = len(self.values)
                self.values.append(value)
        return [indexes[key] for key in keys]


def encode_batch(events: Sequence[StoreEvent]) -> EncodedBatch:
    """Encode events as one row of `concord_event_batch`.

    They must have the same object type and be ordered by `seq`.
    """
    first_seq, table = events[0].seq, _ValueTable()
    times, datas = [event.at_us for event in events], [event.data for event in events]
    codings, columns = {}, {}
    for key in dict.fromkeys(chain.from_iterable(datas)):
        column = [data.get(key, _ABSENT) for data in datas]
        codings[key], columns[key] = _encode_column(column, times, table)
    body = {
        "id": [event.id - event.seq + first_seq for event in events],
        "version": [event.version for event in events],
        "kind": table.indexes([event.kind for event in events]),
        "name": table.indexes([event.name for event in events]),
        "node": table.indexes([event.node for event in events]),
        "data": columns,
        "codings": codings,
        "values": table.values,
    }
    if any(event.actor for event in events):
        body["actor"] = table.indexes([event.actor for event in events])
    newest_us = max(times)
    return EncodedBatch(
        newest_us=newest_us,
        offsets=_array([event.seq - first_seq for event in events]),
        ages=_array([newest_us - at_us for at_us in times]),
        body=_dump(body),
    )


def _encode_column(
    column: list[Any], times: list[int], table: _ValueTable
) -> tuple[str, list[int | None]]:
    if not set(map(type, column)) <= {int, type(_ABSENT)}:
        return "value", table.indexes(column)
    pairs = zip(column, times, strict=True)
    if next(abs(value - at_us) < NEAR_US for value, at_us in pairs if value is not _ABSENT):
        pairs = zip(column, times, strict=True)
        return "time", [None if value is _ABSENT else value - at_us for value, at_us in pairs]
    return "number", [None if value is _ABSENT else value for value in column]


def _array(numbers: list[int]) -> str:
    return "{" + _dump(numbers)[1:-1] + "}"


def decode_batch(row: Sequence[Any]) -> list[StoreEvent]:
    """Decode a row of `concord_event_batch` into its events, in feed order.

    Do not modify the lists and dicts inside an event's data, because several events may share them.

    `row` holds the JSON values of `object`, `first_seq`, `newest_us`, `offsets`, `ages`, `removed`
    and `body`.
    """
    object_type, first_seq, newest_us, offsets, ages, removed, body = row
    times, value = [newest_us - age for age in ages], body["values"].__getitem__
    events = list(
        map(
            StoreEvent,
            map(value, body["kind"]),
            repeat(object_type),
            map(value, body["name"]),
            body["version"],
            times,
            map(value, body["node"]),
            map(value, body["actor"]) if "actor" in body else repeat(""),
            _decode_data(body, times),
            [id_ + offset for id_, offset in zip(body["id"], offsets, strict=True)],
            [first_seq + offset for offset in offsets],
        )
    )
    gone = {seq for start, end in _RANGE.findall(removed) for seq in range(int(start), int(end))}
    return [event for event in events if event.seq not in gone] if gone else events


def _decode_data(body: dict[str, Any], times: list[int]) -> list[dict[str, Any]]:
    datas: list[dict[str, Any]] = [{} for _ in times]
    values = body["values"]
    for key, coding in body["codings"].items():
        is_value, is_time = coding == "value", coding == "time"
        for data, cell, at_us in zip(datas, body["data"][key], times, strict=True):
            if cell is not None:
                data[key] = values[cell] if is_value else cell + at_us if is_time else cell
    return datas
