"""Amounts that distributed transactions have reserved on SQLite counters (holds), one row each.

This module need not handle late or repeated calls. The transaction engine filters them out with a
row that records which steps a branch has run (the barrier row), and it writes that row in the same
SQLite transaction as each operation here.
"""

import json
from collections.abc import Callable

from coordination.counters.core.bounds import enforced_bounds
from coordination.counters.core.capacity_holds import bound_exceeded_error
from coordination.counters.core.events import bounds_note, event_note
from coordination.counters.core.types import (
    EVENT_KINDS,
    NO_BOUNDS,
    CounterOperation,
    CounterRules,
)
from coordination.counters.stores.sqlite.store import (
    INSERT_EVENT,
    WRITE,
    SqliteCounterStore,
    read_bounds,
    read_hold_totals,
    read_stored,
    save_bounds,
    visible_reading,
)
from coordination.kernel.capacity_holds import ActiveHold, HoldState
from coordination.runtime import clock

HOLD_EXISTS = "SELECT 1 FROM concord_counter_hold WHERE name = ? AND branch = ?"
INSERT_HOLD = "INSERT INTO concord_counter_hold (name, branch, amount, at_us) VALUES (?, ?, ?, ?)"
ALL = "SELECT name, branch, amount FROM concord_counter_hold ORDER BY at_us"
DELETE_HOLD = "DELETE FROM concord_counter_hold WHERE name = ? AND branch = ? RETURNING amount"


class SqliteCounterHolds:
    """Implements `CounterHolds` for SQLite."""

    def __init__(self, counters: SqliteCounterStore) -> None:
        self._counters = counters

    def hold(
        self, rules: CounterRules, amount: int, *, branch: str, remaining_ms: Callable[[], int]
    ) -> HoldState:
        with self._counters.transaction(rules.name) as raw:
            if raw.execute(HOLD_EXISTS, (rules.name, branch)).fetchone() is not None:
                return HoldState.HELD
            if remaining_ms() <= 0:
                return HoldState.LATE
            value = visible_reading(read_stored(raw, rules), rules).value
            saved = read_bounds(raw, rules.name)
            bounds = enforced_bounds(rules, saved)
            if not read_hold_totals(raw, rules.name).allows_adding(bounds, value, amount):
                raise bound_exceeded_error(
                    rules.name, amount, value=value, bounds=bounds, store=self._counters.alias
                )
            save_bounds(raw, rules, saved, is_applied=False)
            raw.execute(INSERT_HOLD, (rules.name, branch, amount, _now_us()))
        return HoldState.HELD

    def apply(self, rules: CounterRules, amount: int, *, branch: str) -> HoldState:
        with self._counters.transaction(rules.name) as raw:
            held = raw.execute(DELETE_HOLD, (rules.name, branch)).fetchall()
            if not held:
                return HoldState.GONE
            stored = read_stored(raw, rules)
            before, version = stored
            after = visible_reading(stored, rules).value + held[0][0]
            raw.execute(WRITE, (rules.name, after, version + 1))
            saved = save_bounds(raw, rules, read_bounds(raw, rules.name), is_applied=True)
            note = event_note(rules) | bounds_note(checked=NO_BOUNDS, saved=saved)
            event = {
                "kind": EVENT_KINDS[CounterOperation.ADD],
                "name": rules.name,
                "version": version + 1,
                "at_us": _now_us(),
                "node": self._counters.node,
                "call": branch,
                "before": before,
                "after": after,
                "note": json.dumps(note),
            }
            raw.execute(INSERT_EVENT, event)
        return HoldState.APPLIED

    def cancel(self, rules: CounterRules, *, branch: str) -> HoldState:
        with self._counters.transaction(rules.name) as raw:
            raw.execute(DELETE_HOLD, (rules.name, branch)).fetchall()
        return HoldState.CANCELLED

    def forget(self, rules: CounterRules, *, branch: str) -> None:
        """Do nothing: SQLite deletes a reservation's row when it is applied or cancelled."""

    def kept(self) -> list[ActiveHold]:
        with self._counters.reading() as raw:
            return [ActiveHold(*row) for row in raw.execute(ALL)]


def _now_us() -> int:
    return clock.time_ns() // 1_000
