"""Amounts that transactions have reserved on a PostgreSQL server that cannot prepare (holds).

Each hold is one row. As on SQLite, each operation joins the database transaction that writes the
branch's barrier row, and that row filters out late and repeated calls.
"""

import json
from collections.abc import Callable

from coordination.counters.core.bounds import enforced_bounds
from coordination.counters.core.capacity_holds import bound_exceeded_error
from coordination.counters.core.events import bounds_note, event_note
from coordination.counters.core.types import (
    EVENT_KINDS,
    NO_BOUNDS,
    Bounds,
    ChangeStatus,
    CounterOperation,
    CounterRules,
)
from coordination.counters.stores.postgresql.store import (
    SHARDED,
    PostgresCounterStore,
    encode_limits,
    parse_bounds,
    sharded_error,
)
from coordination.kernel.capacity_holds import ActiveHold, HoldState

CREATE_HOLD = """
SELECT ending, value, CASE ending WHEN 'exceeded' THEN concord_counter_bounds(%(name)s) END
FROM concord_counter_create_hold(
    p_name => %(name)s, p_shards => %(shards)s, p_limits => %(limits)s,
    p_wait_ms => %(wait_ms)s, p_branch => %(branch)s, p_amount => %(amount)s)"""
APPLY_HOLD = """
SELECT concord_counter_apply_hold(
    p_node => %(node)s, p_name => %(name)s, p_initial => %(initial)s, p_wait_ms => %(wait_ms)s,
    p_branch => %(branch)s, p_kind => %(kind)s, p_note => %(note)s)"""
DELETE_HOLD = "DELETE FROM concord_counter_hold WHERE name = %s AND branch = %s RETURNING amount"
LIST_HOLDS = "SELECT name, branch, amount FROM concord_counter_hold ORDER BY at_us"


class PostgresCounterHolds:
    """Implements `CounterHolds` for PostgreSQL."""

    def __init__(self, counters: PostgresCounterStore) -> None:
        self._counters = counters

    def hold(
        self, rules: CounterRules, amount: int, *, branch: str, remaining_ms: Callable[[], int]
    ) -> HoldState:
        if remaining_ms() <= 0:
            return HoldState.LATE
        store = self._counters
        params = {
            "name": rules.name,
            "shards": rules.shards,
            "limits": encode_limits(rules),
            "wait_ms": store.wait_ms(joined=store.joined),
            "branch": branch,
            "amount": amount,
        }
        ((status, value, saved),) = store.run(CREATE_HOLD, params, name=rules.name)
        if status == SHARDED:
            raise sharded_error(rules.name, store=store.alias)
        if ChangeStatus(status) is ChangeStatus.EXCEEDED:
            bounds = enforced_bounds(rules, parse_bounds(saved))
            raise bound_exceeded_error(
                rules.name, amount, value=value, bounds=bounds, store=store.alias
            )
        return HoldState.HELD

    def apply(self, rules: CounterRules, amount: int, *, branch: str) -> HoldState:
        store = self._counters
        own_bounds = bounds_note(checked=Bounds(rules.minimum, rules.maximum), saved=NO_BOUNDS)
        params = {
            "node": store.node,
            "name": rules.name,
            "initial": rules.initial,
            "wait_ms": store.wait_ms(joined=store.joined),
            "branch": branch,
            "kind": EVENT_KINDS[CounterOperation.ADD],
            "note": json.dumps(event_note(rules) | own_bounds),
        }
        ((applied,),) = store.run(APPLY_HOLD, params, name=rules.name)
        return HoldState.APPLIED if applied else HoldState.GONE

    def cancel(self, rules: CounterRules, *, branch: str) -> HoldState:
        self._counters.run(DELETE_HOLD, (rules.name, branch), name=rules.name)
        return HoldState.CANCELLED

    def forget(self, rules: CounterRules, *, branch: str) -> None:
        """Do nothing, because `apply` and `cancel` already delete the hold's row."""

    def kept(self) -> list[ActiveHold]:
        rows = self._counters.run(LIST_HOLDS)
        return [ActiveHold(name, branch, amount) for name, branch, amount in rows]
