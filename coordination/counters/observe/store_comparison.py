"""Compares each counter's value in its store with the value that its events add up to.

This detects changes that were made directly in the store, which emit no event. An event that has
not arrived yet also causes a mismatch, so a mismatch is reported only if it persists with no new
events. About 100 counters are compared per second.
"""

from __future__ import annotations

import logging
from collections.abc import Container, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from coordination.counters.core.events import parse_counter_key
from coordination.counters.core.types import CounterReading
from coordination.counters.observe.audit_state import AUDIT_STATES
from coordination.counters.observe.checker import CounterAuditState, compare_with_store
from coordination.counters.stores.event_source import CounterShardKey, CounterStateReader
from coordination.exceptions import CoordinationError
from coordination.kernel.violations import Finding
from coordination.runtime import clock

logger = logging.getLogger(__name__)

ROWS_MAX = 100
"""How many counters are compared with their stored values in one batch.

Counters that had an unconfirmed mismatch in an earlier batch are compared in addition to these.
"""
EVERY_S = 1.0
RETRY_S = 5.0
"""The seconds for which a store is not read again after a failed read.

The reads are blocking, so an unreachable store would otherwise delay every audit pass.
"""
CONFIRM_AFTER_S = 3.0
CONFIRM_AHEAD_AFTER_S = 10.0
"""Seconds to wait before reporting a counter whose store has more writes than its events show.

The missing events may still be on their way to the observer.
"""

_UNWRITTEN = CounterReading(0, 0)


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreComparisonResult:
    """The result of comparing one batch of counters' stored values with their events.

    It holds the confirmed mismatches and the number of counters compared.
    """

    corrected: Mapping[str, CounterAuditState] = field(default_factory=dict)
    """The auditor's new state for each counter whose stored value did not match its events.

    Keyed by counter key. Each state has been reset to the stored value.
    """
    findings: Sequence[Finding] = ()
    evidence: Mapping[str, Any] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class _PendingMismatch:
    version: int
    """The version of the counter's last audited event at the time when the mismatch was found."""
    stored: CounterReading
    since: float


class StoreComparer:
    """Compares the value computed from each counter's events with the value in its store."""

    def __init__(
        self, using: str, stores: Sequence[CounterStateReader], *, every_s: float = EVERY_S
    ) -> None:
        self._using, self._every_s = using, every_s
        self._stores = {store.alias: store for store in stores}
        self._after = ""
        self._due_at = 0.0
        self._not_before: dict[str, float] = {}
        self._mismatches: dict[str, _PendingMismatch] = {}

    @property
    def aliases(self) -> list[str]:
        """The aliases of the stores that are compared."""
        return list(self._stores)

    def step(
        self, *, just_changed: Container[str], eras: Mapping[str, int]
    ) -> StoreComparisonResult:
        """Compare the stored values of the next batch of counters with what their events add up to.

        Return an empty result if the last comparison was less than `every_s` seconds ago.
        `just_changed` holds the keys of counters with new events, for which no mismatch is
        reported.

        `eras` maps store aliases to their current stream generation, a number that rises when
        events are lost. A counter whose last event is from another generation is skipped, because
        its later events may be among the lost ones. Raises the errors of `database.run`.
        """
        now = clock.monotonic()
        if now < self._due_at:
            return StoreComparisonResult()
        self._due_at = now + self._every_s
        page = AUDIT_STATES.page(self._using, self._after, limit=ROWS_MAX)
        self._after = page[-1].key if len(page) == ROWS_MAX else ""
        states = {each.key: each for each in page} | AUDIT_STATES.load(
            self._using, self._mismatches
        )
        states = {
            key: each
            for key, each in states.items()
            if each.known and eras.get(parse_counter_key(key)[0], each.era) == each.era
        }
        stored, unreachable = self._read_stores(states, now)
        findings: list[Finding] = []
        changed: dict[str, CounterAuditState] = {}
        for key, reading in stored.items():
            if key in just_changed or not self._is_confirmed(states[key], reading, now):
                continue
            finding = compare_with_store(states[key], reading)
            if finding is not None:
                findings.append(finding)
                changed[key] = states[key]
                del self._mismatches[key]
        evidence = {"compared": len(stored), "not_compared": ", ".join(sorted(unreachable))}
        return StoreComparisonResult(corrected=changed, findings=findings, evidence=evidence)

    def _is_confirmed(self, state: CounterAuditState, stored: CounterReading, now: float) -> bool:
        """Return whether a mismatch between a counter's stored value and its events should be
        reported.

        The mismatch may be caused by an event that has not arrived yet. It is therefore reported
        only after it has lasted for some time, with no new event and no change in the store.
        """
        if (stored.value, stored.version) == (state.value, state.writes):
            self._mismatches.pop(state.key, None)
            return False
        known = self._mismatches.get(state.key)
        if known is None or (known.version, known.stored) != (state.version, stored):
            self._mismatches[state.key] = _PendingMismatch(state.version, stored, now)
            return False
        ahead = stored.version > state.writes
        return now - known.since >= (CONFIRM_AHEAD_AFTER_S if ahead else CONFIRM_AFTER_S)

    def _read_stores(
        self, states: Mapping[str, CounterAuditState], now: float
    ) -> tuple[dict[str, CounterReading], set[str]]:
        """Read from the stores the current value of each counter in `states`.

        Return (readings by counter key, aliases of the stores that could not be read).
        """
        cells: dict[str, dict[CounterShardKey, str]] = {}
        for key in states:
            alias, name, shard = parse_counter_key(key)
            cells.setdefault(alias, {})[CounterShardKey(name, shard)] = key
        stored_by_key: dict[str, CounterReading] = {}
        unreachable: set[str] = set()
        for alias, keys in cells.items():
            store = self._stores.get(alias)
            if store is None or now < self._not_before.get(alias, 0):
                unreachable.add(alias)
                continue
            try:
                readings = store.states(list(keys))
            except CoordinationError as error:
                logger.info(
                    "cannot compare the counters of store %s with their events: %s", alias, error
                )
                self._not_before[alias] = clock.monotonic() + RETRY_S
                unreachable.add(alias)
            else:
                stored_by_key |= {key: readings.get(cell, _UNWRITTEN) for cell, key in keys.items()}
        return stored_by_key, unreachable
