"""Computes a counter's dashboard record (read model) from the counter's events. Does no I/O.

`apply` takes events in version order and ignores versions that it has already applied. A history
may start at any version, because old events are pruned. If events were lost, the record's `gap`
flag is set. The next event clears the flag, because every event describes the counter's whole
state.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from coordination.counters.core.events import (
    change_kind,
    counter_key,
    is_deletion,
    parse_counter_key,
    saved_bounds,
)
from coordination.counters.core.types import DELETED, EVENT_KINDS
from coordination.kernel.events import StoreEvent
from coordination.kernel.timestamps import iso_to_us, us_to_iso

OBJECT = "counter"
"""The value of the `object` column for counter events.

The `name` of such an event is the key of the `CounterRecord` that the event updates.
"""
RESYNCED = "counter.resynced"
"""The kind of event that carries a counter's current state, imported after events were lost."""
CHANGES = frozenset(EVENT_KINDS.values())
BUCKET_S = 5
"""The length in seconds of the time buckets in which a counter's rate of changes is measured."""
BUCKETS_KEPT = 60


@dataclass(slots=True)
class LastCounterChange:
    """The last change of a counter. The field names are stored as JSON keys."""

    kind: str
    op_id: str
    before: int
    after: int
    node: str
    actor: str = ""
    reason: str = ""
    count: int = 1
    """The number of counter changes that this entry stands for.

    It is above 1 if consecutive changes were merged into one event during the import.
    """

    def as_json(self) -> dict[str, Any]:
        """Return the change as JSON values."""
        return {name: getattr(self, name) for name in self.__dataclass_fields__}


@dataclass(slots=True, kw_only=True)
class CounterRecordState:
    """The state of a counter, or of one of its shards, as computed from its events."""

    key: str
    feed_seq: int = 0
    version: int = 0
    """The version of the last applied event."""
    value: int | None = 0
    """The counter's value, or None if it was never written.

    A counter that was never written has the initial value that its callers pass to `counter()`.
    """
    writes: int = 0
    """The total number of writes to the counter, as its store reports it."""
    initial: int = 0
    minimum: int | None = None
    maximum: int | None = None
    shards: int = 1
    """The number of shards that the caller who last changed the counter passed to `counter()`."""
    changes: int = 0
    """The number of changes to the counter that the applied events describe."""
    changed_us: int
    last: LastCounterChange | None = None
    rates: dict[int, int] = field(default_factory=dict)
    """The number of changes in each recent time bucket, by the bucket's start in Unix seconds."""
    disputed: str = ""
    """The description of an unresolved violation that the auditor found, or an empty string.

    Only the auditor sets it. Applying an event leaves it unchanged.
    """
    gap: bool = False
    era: int = 0

    @property
    def shard(self) -> int:
        """The shard's number. 0 for an unsharded counter."""
        return parse_counter_key(self.key)[2]

    @property
    def counter(self) -> str:
        """The key of the whole counter: this record's key without its shard number."""
        store, name, _ = parse_counter_key(self.key)
        return counter_key(store, name)

    @property
    def display_value(self) -> int:
        """The counter value to display.

        If the counter was never written, this is its initial value for shard 0, and 0 for any other
        shard.
        """
        if self.value is not None:
            return self.value
        return 0 if self.shard else self.initial

    def add_changes(self, at_us: int, count: int) -> None:
        """Record that the counter changed `count` times at the time `at_us`.

        This updates the total number of changes, and the counts per time interval in `rates`.
        """
        bucket = at_us // 1_000_000 // BUCKET_S * BUCKET_S
        self.changes += count
        self.rates[bucket] = self.rates.get(bucket, 0) + count
        if len(self.rates) > BUCKETS_KEPT:
            del self.rates[min(self.rates)]

    def as_row(self) -> dict[str, Any]:
        """Return the row of `concord_counter_record` as JSON values."""
        store, name, shard = parse_counter_key(self.key)
        figures = {
            "value": self.display_value,
            "changes": self.changes,
            "changed_at": us_to_iso(self.changed_us),
            "last": None if self.last is None else self.last.as_json(),
            "rates": sorted(self.rates.items()),
        }
        return figures | {
            "key": self.key,
            "counter": counter_key(store, name),
            "store": store,
            "name": name,
            "shard": shard,
            "feed_seq": self.feed_seq,
            "version": self.version,
            "edition": self.version,
            "writes": self.writes,
            "rows": 1,
            "initial": self.initial,
            "minimum": self.minimum,
            "maximum": self.maximum,
            "shards": self.shards,
            "disputed": self.disputed,
            "gap": self.gap,
            "era": self.era,
            # This shard's own figures. In the first shard's row, the columns hold the sums.
            "cell": figures | {"value": self.value, "gap": self.gap},
        }

    @classmethod
    def from_row(cls, row: Mapping[str, Any]) -> CounterRecordState:
        """Build a record from a database row."""
        cell = row["cell"]
        last = cell["last"]
        return cls(
            key=row["key"],
            feed_seq=row["feed_seq"],
            version=row["version"],
            value=cell["value"],
            writes=row["writes"],
            initial=row["initial"],
            minimum=row["minimum"],
            maximum=row["maximum"],
            shards=row["shards"],
            changes=cell["changes"],
            changed_us=iso_to_us(cell["changed_at"]),
            last=None if last is None else LastCounterChange(**last),
            rates=dict(cell["rates"]),
            disputed=row["disputed"],
            gap=cell["gap"],
            era=row["era"],
        )


def new_record(first: StoreEvent) -> CounterRecordState:
    """Return an empty read model for the counter that the event `first` belongs to."""
    return CounterRecordState(
        key=first.name, changed_us=first.at_us, version=first.version - 1, era=first.era
    )


def apply(record: CounterRecordState, event: StoreEvent) -> None:
    """Update a counter's read model (`record`) with `event`, unless it was already applied."""
    # A newer event has a lower version if PostgreSQL has lost the counter's row.
    is_newer = event.seq > record.feed_seq and event.at_us > record.changed_us
    record.feed_seq = max(event.seq, record.feed_seq)
    if event.version <= record.version and not is_newer:
        return
    era = event.era
    skipped = event.version > record.version + 1 or era != record.era
    record.version, record.era = event.version, era
    try:
        if event.kind in CHANGES:
            _changed(record, event, skipped=skipped)
        elif event.kind == RESYNCED:
            _resynced(record, event.data)
        elif skipped:
            record.gap = True
    except KeyError, TypeError, ValueError, OverflowError:
        record.gap = True


def version_range(event: StoreEvent) -> tuple[int, int]:
    """Return the first and the last counter version that the event covers.

    They differ if consecutive changes were merged into this one event during the import.
    """
    last = int(event.data.get("v", event.version))
    return int(event.data.get("first", last)), last


def _resynced(record: CounterRecordState, data: Mapping[str, Any]) -> None:
    record.value, record.writes, record.gap = _optional_int(data["after"]), int(data["v"]), False
    was_deleted = record.last is not None and record.last.kind == DELETED
    if is_deletion(data) and not was_deleted:
        value = record.display_value
        record.last = LastCounterChange(DELETED, op_id="", before=value, after=value, node="")
    elif was_deleted and not is_deletion(data):
        record.last = None


def _changed(record: CounterRecordState, event: StoreEvent, *, skipped: bool) -> None:
    # Read the whole event first, so that a malformed event changes nothing.
    data = event.data
    first, last = version_range(event)
    before, after, count = int(data["before"]), int(data["after"]), last - first + 1
    op_id, reason = str(data["id"]), str(data.get("reason", ""))
    initial, shards = int(data.get("initial", 0)), int(data.get("shards", 1))
    minimum, maximum = map(_optional_int, saved_bounds(data))
    record.gap = skipped and (first != record.writes + 1 or before != record.display_value)
    record.value, record.writes, record.changed_us = after, last, event.at_us
    record.initial, record.shards = initial, shards
    record.minimum, record.maximum = minimum, maximum
    record.last = LastCounterChange(
        change_kind(event.kind, data), op_id, before, after, event.node, event.actor, reason, count
    )
    record.add_changes(event.at_us, count)


def _optional_int(value: Any) -> int | None:
    return None if value is None else int(value)
