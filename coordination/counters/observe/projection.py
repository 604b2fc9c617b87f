"""Computes a counter's dashboard record (read model) from the counter's events. Does no I/O.

`apply` takes events in version order and ignores versions that it has already applied. A history
may start at any version, because old events are pruned. If events were lost, the record's `gap`
flag is set. The next event clears the flag, because every event describes the counter's whole
state.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict, dataclass, replace
from datetime import datetime
from typing import Any

from coordination.counters.core.events import counter_key, parse_counter_key
from coordination.counters.core.types import EVENT_KINDS
from coordination.kernel.events import StoreEvent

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


@dataclass(frozen=True, slots=True, kw_only=True)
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


@dataclass(frozen=True, slots=True, kw_only=True)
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
    changed_at: datetime
    last: LastCounterChange | None = None
    rates: tuple[tuple[int, int], ...] = ()
    """The counter's recent activity, as (start in Unix seconds, number of changes) per time
    bucket.
    """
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

    def with_changes(self, at: datetime, count: int) -> CounterRecordState:
        """Return a copy of this record with `count` more changes, made at the time `at`.

        Both the total number of changes and the per-interval counts (`rates`) are updated.
        """
        bucket = int(at.timestamp()) // BUCKET_S * BUCKET_S
        rates = dict(self.rates)
        rates[bucket] = rates.get(bucket, 0) + count
        buckets = tuple(sorted(rates.items())[-BUCKETS_KEPT:])
        return replace(self, rates=buckets, changes=self.changes + count)

    def as_row(self) -> dict[str, Any]:
        """Return the row of `concord_counter_record` as JSON values."""
        store, name, shard = parse_counter_key(self.key)
        figures = {
            "value": self.display_value,
            "changes": self.changes,
            "changed_at": self.changed_at.isoformat(),
            "last": None if self.last is None else asdict(self.last),
            "rates": [list(each) for each in self.rates],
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
            changed_at=datetime.fromisoformat(cell["changed_at"]),
            last=None if last is None else LastCounterChange(**last),
            rates=tuple((begin, count) for begin, count in cell["rates"]),
            disputed=row["disputed"],
            gap=cell["gap"],
            era=row["era"],
        )


def apply(record: CounterRecordState | None, event: StoreEvent, seq: int = 0) -> CounterRecordState:
    """Return a counter's read model (`record`) with `event` applied to it.

    `record` is None for the counter's first event. An event whose version was already applied is
    not applied again. `seq` is the event's sequence number in the dashboard's feed, or 0 if it has
    none.
    """
    era = event.era
    before = record or CounterRecordState(
        key=event.name, changed_at=event.at, version=event.version - 1, era=era
    )
    feed_seq = max(seq, before.feed_seq)
    if event.version <= before.version:
        return replace(before, feed_seq=feed_seq)
    skipped = event.version > before.version + 1 or era != before.era
    try:
        after = _apply_event(before, event, skipped=skipped)
    except (KeyError, TypeError, ValueError, OverflowError):
        after = replace(before, gap=True)
    return replace(after, version=event.version, feed_seq=feed_seq, era=era)


def version_range(event: StoreEvent) -> tuple[int, int]:
    """Return the first and the last counter version that the event covers.

    They differ if consecutive changes were merged into this one event during the import.
    """
    last = int(event.data.get("v", event.version))
    return int(event.data.get("first", last)), last


def _apply_event(
    record: CounterRecordState, event: StoreEvent, *, skipped: bool
) -> CounterRecordState:
    data = event.data
    if event.kind == RESYNCED:
        after = data["after"]
        value = None if after is None else int(after)
        return replace(record, value=value, writes=int(data["v"]), gap=False)
    if event.kind not in CHANGES:
        return replace(record, gap=record.gap or skipped)
    first, last = version_range(event)
    begin, end = int(data["before"]), int(data["after"])
    continues = first == record.writes + 1 and begin == record.display_value
    changed = replace(
        record,
        value=end,
        writes=last,
        changed_at=event.at,
        gap=skipped and not continues,
        last=LastCounterChange(
            kind=event.kind,
            op_id=str(data["id"]),
            before=begin,
            after=end,
            node=event.node,
            actor=event.actor,
            reason=str(data.get("reason", "")),
            count=last - first + 1,
        ),
        **_declared(data),
    )
    return changed.with_changes(event.at, last - first + 1)


def _declared(data: Mapping[str, Any]) -> dict[str, Any]:
    """Return the counter's options (initial value, bounds, shards) from an event's data.

    Options that the event omits get their defaults.
    """
    return {
        "initial": int(data.get("initial", 0)),
        "minimum": _bound(data.get("minimum")),
        "maximum": _bound(data.get("maximum")),
        "shards": int(data.get("shards", 1)),
    }


def _bound(value: Any) -> int | None:
    return None if value is None else int(value)
