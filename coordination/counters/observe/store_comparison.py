"""Compares each counter's value in its store with the value that its events add up to.

This detects changes that were made directly in the store, which emit no event.
"""

from __future__ import annotations

from collections.abc import Sequence

from coordination.base.observer.guarantee_checks.audit_pass import AuditPass
from coordination.base.observer.guarantee_checks.checker_state import CheckerStateTable
from coordination.base.observer.guarantee_checks.store_comparer import StoreComparer
from coordination.counters.core.events import counter_key, parse_counter_key
from coordination.counters.core.types import CounterReading
from coordination.counters.observe.checker import CounterAuditState, compare_with_store
from coordination.counters.stores.event_source import CounterShardKey, CounterStateReader
from coordination.kernel.events import StoreEvent
from coordination.kernel.violations import Finding

_UNWRITTEN = CounterReading(0, 0)
# The record of shard 0 has the time of the whole counter's last change.
_RECENT_KEYS = """
SELECT shards.key FROM (
    (SELECT counter FROM concord_counter_record WHERE shard = 0 ORDER BY changed_at DESC LIMIT %s)
    UNION
    (SELECT counter FROM concord_counter_record WHERE shard = 0 AND changed_at > %s::timestamptz
        ORDER BY changed_at DESC LIMIT %s)
) recent, LATERAL (
    SELECT key FROM concord_counter_record WHERE counter = recent.counter OFFSET 0) shards
"""
_AUDIT_STATES = CheckerStateTable("concord_counter_watch", CounterAuditState)


class CounterComparer(StoreComparer[CounterAuditState, CounterReading]):
    """Compares counters. A difference is the reading that did not match."""

    state_table = _AUDIT_STATES
    recent_keys_sql = _RECENT_KEYS

    def __init__(
        self, using: str, stores: Sequence[CounterStateReader], *, is_paced: bool = True
    ) -> None:
        self._stores = {store.alias: store for store in stores}
        super().__init__(using, self._stores, is_paced=is_paced)

    def differences(
        self, alias: str, states: Sequence[CounterAuditState], audit_pass: AuditPass
    ) -> dict[str, CounterReading]:
        cells = {CounterShardKey(*parse_counter_key(each.key)[1:]): each for each in states}
        stored, era = self._stores[alias].states(list(cells)), audit_pass.era_of(alias)
        # A counter's other shards may be in another batch, or have been added outside Concord.
        others = {counter_key(alias, *cell): cell for cell in stored.keys() - cells.keys()}
        other_states = _AUDIT_STATES.load(self._using, others)
        cells |= {others[key]: state for key, state in other_states.items()}
        readings = ((state, stored.get(cell, _UNWRITTEN)) for cell, state in cells.items())
        return {
            state.key: reading
            for state, reading in readings
            if not state.matches(reading) or era not in (None, state.era)
        }

    def is_explained(
        self, _difference: CounterReading, _state: CounterAuditState, _event: StoreEvent
    ) -> bool:
        """Return True: every event has the stored value that it found, which the checker tests."""
        return True

    def report(
        self, difference: CounterReading, state: CounterAuditState, *, era: int | None
    ) -> list[Finding]:
        finding = compare_with_store(state, difference, era=era)
        return [] if finding is None else [finding]
