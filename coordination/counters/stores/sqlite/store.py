"""Counters in the project's own SQLite file, for a single host without a server.

The store uses Django's connection, so a change inside the caller's `atomic()` joins that
transaction. Otherwise each call is its own transaction. SQLite allows only one writer at a time, so
sharding would gain nothing: a counter declared with `shards` is still one row. New values and bound
checks are computed in Python, not in SQL.
"""

import json
import sqlite3
from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager
from random import random
from typing import Any

from coordination import conf
from coordination.connections.django_db import stray_writes
from coordination.connections.django_db.row_waits import Subject
from coordination.connections.sqlite.django_file import DjangoFile
from coordination.connections.sqlite.sidecar import DEADLINE_MS
from coordination.counters.core.bounds import bounds_to_save, enforced_bounds
from coordination.counters.core.capacity_holds import HoldTotals
from coordination.counters.core.change_rules import decide, decide_deletion, leaves_no_counter
from coordination.counters.core.events import bounds_note, event_note, history_entry
from coordination.counters.core.types import (
    EVENT_KINDS,
    NO_BOUNDS,
    Bounds,
    ChangeResult,
    ChangeStatus,
    CounterChange,
    CounterHistoryEntry,
    CounterOperation,
    CounterReading,
    CounterRules,
    TombstoneReading,
)
from coordination.counters.stores.sqlite.tombstones import remove_unobserved
from coordination.exceptions import CoordinationError
from coordination.kernel.settings.values import StoreSettings
from coordination.runtime import clock

EVENTS_KEPT = 100_000
CLEANUP_SHARE = 0.01
"""The fraction of counter changes that also delete old events, results and tombstones."""

# As the first statement, this takes the write lock. A read before it could return stale data.
TAKE_WRITE_LOCK = "UPDATE concord_counter SET value = value WHERE name = ?"
READ_RESULT = """
SELECT ending, value, version, said FROM concord_counter_answer
WHERE name = ? AND call = ? AND until_us > ?
"""
READ = """
SELECT c.value, c.version, t.name IS NOT NULL
FROM concord_counter c LEFT JOIN concord_counter_tombstone t USING (name, version)
WHERE c.name = ? AND c.shard = 0 AND c.version > 0
"""
READ_BOUNDS = "SELECT minimum, maximum FROM concord_counter WHERE name = ? AND shard = 0"
# A counter that has only bounds gets a row at version 0.
WRITE_BOUNDS = """
INSERT INTO concord_counter (name, shard, value, version, minimum, maximum)
VALUES (?, 0, ?, 0, ?, ?)
ON CONFLICT (name, shard) DO UPDATE SET minimum = excluded.minimum, maximum = excluded.maximum
"""
DELETE_BOUNDS = "UPDATE concord_counter SET minimum = NULL, maximum = NULL WHERE name = ?"
DELETE_UNWRITTEN = "DELETE FROM concord_counter WHERE name = ? AND version = 0"
ANY_HOLD = "SELECT 1 FROM concord_counter_hold WHERE name = ? LIMIT 1"
HELD = """
SELECT coalesce(sum(min(amount, 0)), 0), coalesce(sum(max(amount, 0)), 0)
FROM concord_counter_hold WHERE name = ?
"""
WRITE = """
INSERT INTO concord_counter (name, shard, value, version) VALUES (?, 0, ?, ?)
ON CONFLICT (name, shard) DO UPDATE SET value = excluded.value, version = excluded.version
"""
WRITE_TOMBSTONE = """
INSERT OR REPLACE INTO concord_counter_tombstone (name, value, version, at_us) VALUES (?, ?, ?, ?)
"""
INSERT_EVENT = """
INSERT INTO concord_counter_event (kind, name, version, at_us, node, call, before, after, note)
VALUES (:kind, :name, :version, :at_us, :node, :call, :before, :after, :note)
"""
SAVE_RESULT = """
INSERT OR REPLACE INTO concord_counter_answer (name, call, ending, value, version, said, until_us)
VALUES (:name, :call, :status, :value, :version, :signature, :until_us)
"""
# The events of a removed counter may remain, with the same versions as those of its successor.
HISTORY = """
SELECT kind, version, at_us, node, call, before, after, note FROM concord_counter_event
WHERE position IN (
    SELECT max(position) FROM concord_counter_event
    WHERE name = :name AND version <= (SELECT version FROM concord_counter WHERE name = :name)
    GROUP BY version ORDER BY version DESC LIMIT :limit)
ORDER BY version DESC
"""
DELETE_EXPIRED_RESULTS = """
DELETE FROM concord_counter_answer WHERE rowid IN
    (SELECT rowid FROM concord_counter_answer WHERE until_us <= ? ORDER BY until_us LIMIT 2000)
"""
PRUNE = """
DELETE FROM concord_counter_event
WHERE position <= (SELECT max(position) FROM concord_counter_event) - ?
"""


class SqliteCounterStore:
    """Stores counters in the project's SQLite database. Implements `CounterStore`."""

    def __init__(self, settings: StoreSettings, *, node: str) -> None:
        limits: Mapping[str, Any] = settings.options
        self.alias = settings.alias
        self.using = settings.using
        self.deadline_ms: int = limits.get("deadline_ms", DEADLINE_MS)
        self.node = node
        self.file = DjangoFile(settings.using, store=settings.alias)

    def transaction(self, name: str | None = None) -> AbstractContextManager[sqlite3.Connection]:
        """Open a write transaction, or join the caller's. A timeout names the counter `name`."""
        return self.file.transaction(self.deadline_ms, Subject("Counter", name) if name else None)

    def reading(self, name: str | None = None) -> AbstractContextManager[sqlite3.Connection]:
        """Return a connection for reading the counter `name`, or several counters."""
        return self.file.reading(self.deadline_ms, Subject("Counter", name) if name else None)

    def cell(self, rules: CounterRules) -> SqliteCounter:
        return SqliteCounter(self, rules)


class SqliteCounter:
    """Reads and changes one counter in a SQLite database. Implements `StoredCounter`."""

    def __init__(self, store: SqliteCounterStore, rules: CounterRules) -> None:
        self._store = store
        self._rules = rules

    def read(self) -> CounterReading:
        """Return the value, and the number of writes so far as the version."""
        with self._store.reading(self._rules.name) as raw:
            return visible_reading(read_stored(raw, self._rules), self._rules)

    def change(self, change: CounterChange) -> ChangeResult:
        (result,) = self._apply([change])
        return result

    def change_many(
        self, changes: Sequence[CounterChange]
    ) -> list[ChangeResult | CoordinationError]:
        """Apply the changes independently and in order, in one transaction."""
        return [*self._apply(changes)]

    def history(self, limit: int) -> list[CounterHistoryEntry]:
        """Return the latest changes whose events are retained, newest first."""
        with self._store.reading(self._rules.name) as raw:
            rows = raw.execute(HISTORY, {"name": self._rules.name, "limit": limit}).fetchall()
        return [
            history_entry(
                json.loads(note) | {"id": call, "before": before, "after": after},
                kind=kind,
                version=version,
                at_us=at_us,
                node=node,
            )
            for kind, version, at_us, node, call, before, after, note in rows
        ]

    def _apply(self, changes: Sequence[CounterChange]) -> list[ChangeResult]:
        stray_writes.require_joined(self._store.using, "This change of a counter")
        with self._store.transaction(self._rules.name) as raw:
            raw.execute(TAKE_WRITE_LOCK, (self._rules.name,))
            results = [self._apply_one(raw, change) for change in changes]
            if random() < CLEANUP_SHARE * len(changes):  # noqa: S311
                raw.execute(DELETE_EXPIRED_RESULTS, (_now_us(),))
                raw.execute(PRUNE, (EVENTS_KEPT,))
                remove_unobserved(raw)
        return results

    def _apply_one(self, raw: sqlite3.Connection, change: CounterChange) -> ChangeResult:
        name, now_us = self._rules.name, _now_us()
        saved = read_bounds(raw, name)
        checked = enforced_bounds(self._rules, saved)
        stored = raw.execute(READ_RESULT, (name, change.id, now_us)).fetchone()
        if stored is not None:
            status, value, version, signature = stored
            return ChangeResult(ChangeStatus(status), value, version, signature, checked)
        current = read_stored(raw, self._rules)
        result = self._decide(raw, current, change, checked)
        is_applied = result.status is ChangeStatus.DONE
        if change.operation is not CounterOperation.DELETE:
            saved = save_bounds(raw, self._rules, saved, is_applied=is_applied)
        elif leaves_no_counter(result, is_deleted=isinstance(current, TombstoneReading)):
            checked = saved = NO_BOUNDS
            raw.execute(DELETE_BOUNDS, (name,))
            raw.execute(DELETE_UNWRITTEN, (name,))
        if is_applied:
            raw.execute(WRITE, (name, result.value, result.version))
            if change.operation is CounterOperation.DELETE:
                raw.execute(WRITE_TOMBSTONE, (name, result.value, result.version, now_us))
            note = event_note(self._rules, change) | bounds_note(checked=checked, saved=saved)
            event = {
                "kind": EVENT_KINDS[change.operation],
                "name": name,
                "version": result.version,
                "at_us": now_us,
                "node": self._store.node,
                "call": change.id,
                "before": current.value,
                "after": result.value,
                "note": json.dumps(note),
            }
            raw.execute(INSERT_EVENT, event)
        # A call without an op id is never retried, because its outcome is known when it returns.
        if change.op_id and result.status is not ChangeStatus.HELD:
            answer = {
                "name": name,
                "call": change.id,
                "status": result.status.value,
                "value": result.value,
                "version": result.version,
                "signature": result.signature,
                "until_us": now_us + conf.current().op_id_ttl_ms * 1_000,
            }
            raw.execute(SAVE_RESULT, answer)
        return result

    def _decide(
        self, raw: sqlite3.Connection, stored: CounterReading, change: CounterChange, bounds: Bounds
    ) -> ChangeResult:
        name = self._rules.name
        current = visible_reading(stored, self._rules)
        if change.operation is not CounterOperation.DELETE:
            return decide(bounds, current, change, read_hold_totals(raw, name))
        return decide_deletion(
            current,
            change,
            is_deleted=isinstance(stored, TombstoneReading),
            has_holds=raw.execute(ANY_HOLD, (name,)).fetchone() is not None,
        )


def read_stored(raw: sqlite3.Connection, rules: CounterRules) -> CounterReading:
    """Return the counter's row, or its initial value at version 0 if it has none."""
    row = raw.execute(READ, (rules.name,)).fetchone()
    if row is None:
        return CounterReading(rules.initial, 0)
    value, version, is_deleted = row
    return TombstoneReading(value, version) if is_deleted else CounterReading(value, version)


def read_bounds(raw: sqlite3.Connection, name: str) -> Bounds:
    """Return the counter's saved bounds."""
    return Bounds(*raw.execute(READ_BOUNDS, (name,)).fetchone() or ())


def save_bounds(
    raw: sqlite3.Connection, rules: CounterRules, saved: Bounds, *, is_applied: bool
) -> Bounds:
    """Save the bounds that a write leaves in place of `saved`, and return them."""
    bounds = bounds_to_save(rules, saved, is_applied=is_applied)
    if bounds != saved:
        raw.execute(WRITE_BOUNDS, (rules.name, rules.initial, *bounds))
    return bounds


def visible_reading(stored: CounterReading, rules: CounterRules) -> CounterReading:
    """Return the reading that a caller sees. A deleted counter has the caller's initial value."""
    if isinstance(stored, TombstoneReading):
        return CounterReading(rules.initial, stored.version)
    return stored


def read_hold_totals(raw: sqlite3.Connection, name: str) -> HoldTotals:
    """Return the totals that prepared transactions may still subtract from and add to a counter."""
    return HoldTotals(*raw.execute(HELD, (name,)).fetchone())


def _now_us() -> int:
    return clock.time_ns() // 1_000
