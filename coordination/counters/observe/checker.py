"""Checks that a counter's value is the sum of its changes, each counted once. Does no I/O.

The checker computes its own state from the store's events, in the store's order, so it also finds
bugs in the stores and in the dashboard's records. Each shard of a counter is checked separately.
Every change must start from the previous change's value, have the next version, and have a new op
id (idempotency key).

If events were lost, the checker cannot know the counter's value. It then reports no violation until
the next event gives the value again. A version that falls is a loss of data even then.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any

from coordination.counters.core.events import checked_bounds, is_deletion
from coordination.counters.core.types import (
    EVENT_KINDS,
    CounterOperation,
    CounterReading,
    TombstoneReading,
)
from coordination.counters.observe.projection import CHANGES, RESYNCED, version_range
from coordination.kernel.events import StoreEvent
from coordination.kernel.violations import Finding


class CounterViolationKind(StrEnum):
    """The invariants that a counter's history can violate."""

    CHAIN_BROKEN = "chain_broken"
    """A change's old value differs from the previous change's new value."""
    DOUBLED = "op_doubled"
    """Two changes with the same op id (idempotency key) were both applied."""
    VERSION_SKIPPED = "version_skipped"
    """The counter's version skipped a number, so a write happened that emitted no event."""
    VERSION_FELL = "version_fell"
    """The counter's version did not increase, which means that the store lost an earlier write."""
    BOUND_CROSSED = "bound_crossed"
    """A change took the counter past a bound that the store should have enforced."""
    STRAYED = "changed_aside"
    """The counter's value in its store differs from the value computed from its events."""


@dataclass(slots=True, kw_only=True)
class CounterAuditCounts:
    """Totals of what the counter audit has seen, such as changes, op ids and runs of lost events.

    The field names are stored as JSON keys in the audit's saved result.
    """

    changes: int = 0
    op_ids: int = 0
    """The number of distinct op ids (idempotency keys) among the checked changes."""
    by_hand: int = 0
    gaps: int = 0
    unreadable: int = 0
    last_change_us: int = 0


@dataclass(slots=True)
class CounterAuditState:
    """What the audit has learned about one shard of a counter from its events so far.

    The field names are stored as JSON keys.
    """

    key: str
    version: int = 0
    """The version of the last event that was checked."""
    era: int = 0
    known: bool = False
    """Whether `value` and `writes` can be trusted.

    False before the first event, and after lost or unreadable events until another event shows the
    counter's state.
    """
    value: int = 0
    writes: int = 0
    base: int = 0
    """The counter's value at the start of the current unbroken sequence of checked events.

    A new sequence starts after events were lost, for example.
    """
    sum: int = 0
    """The sum of all changes since the value was `base`, counting each op id once."""
    found: int = 0
    """The number of violations found so far."""
    is_deleted: bool = False
    """Whether the last write was a deletion, so that the store may drop the counter."""
    lost: dict[str, int] = field(default_factory=dict, compare=False)

    def as_json(self) -> dict[str, Any]:
        """Return the state as JSON values, without `key` and `version`."""
        # The stored format has no key for a deletion, and running auditors reject a new one.
        known = {"deleted_at": self.writes} if self.is_deleted else self.known
        return {
            "era": self.era,
            "known": known,
            "value": self.value,
            "writes": self.writes,
            "base": self.base,
            "sum": self.sum,
            "found": self.found,
        }

    @classmethod
    def from_json(cls, key: str, version: int, data: Mapping[str, Any]) -> CounterAuditState:
        """Rebuild the state from the result of `as_json`."""
        state = cls(key, version, **data)
        state.is_deleted = data.get("known") == {"deleted_at": state.writes}
        state.known = bool(state.known)
        return state

    def matches(self, stored: CounterReading) -> bool:
        """Return whether the store agrees. An unwritten counter may have any initial value."""
        if self.is_deleted and stored.version == 0:
            return True
        if isinstance(stored, TombstoneReading) and not self.writes:
            return True  # The pruner has deleted the state since the store was read.
        return stored.version == self.writes and (stored.value == self.value or not self.writes)

    def note_loss(self, stored_writes: int) -> None:
        """Record a loss if the store has fewer writes than were checked."""
        if self.is_deleted and stored_writes == 0:
            return
        if (missing := self.writes - max(0, stored_writes)) > 0:
            self.lost = {"counters": 1, "additions": self.lost.get("additions", 0) + missing}

    def restart_at(self, value: int, writes: int) -> None:
        """Take this counter value and write count as the new baseline for checking later events."""
        self.known, self.value, self.writes = True, value, writes
        self.base, self.sum = value, 0
        self.is_deleted = False


def check_event(
    state: CounterAuditState, event: StoreEvent, counts: CounterAuditCounts, *, duplicate: str = ""
) -> list[Finding]:
    """Check the next event of one counter shard, and return the violations that it reveals.

    This updates `state` and `counts`. An imported event that was already checked is ignored. The
    shard's first event may have any version.

    Args:
        duplicate: a text that says where the event's op id was counted before, or an
            empty string if it was not.
    """
    # PostgreSQL numbers an event with the counter's own version, so a jump there is in the store.
    is_imported = "v" in event.data
    if is_imported and event.version <= state.version:
        return []
    era, skipped = event.era, is_imported and event.version > state.version + 1
    if state.version and (skipped or era != state.era):
        counts.gaps += 1
        state.known = False
    state.version, state.era = event.version, era
    try:
        violations = list(_check(state, event, counts, duplicate))
    except KeyError, TypeError, ValueError, OverflowError:
        counts.unreadable += 1
        state.known = False
        state.is_deleted = False
        return []
    state.is_deleted = is_deletion(event.data)
    return [_finding(state, event, *each) for each in violations]


def compare_with_store(
    state: CounterAuditState, stored: CounterReading, *, era: int | None = None
) -> Finding | None:
    """Return a violation if the store's value or version differs from what the events add up to.

    `state` is reset to the store's value. `era` is the current era of a PostgreSQL store.
    """
    has_gap = (state.version and not state.known) or era not in (None, state.era)
    if era is not None:
        state.version, state.era = stored.version, era
    if state.matches(stored):
        return None
    if has_gap and stored.version > state.writes:
        state.restart_at(stored.value, stored.version)
        return None
    state.note_loss(stored.version)
    kind, sentence, evidence = _strayed(state, stored)
    state.found += 1
    # Continue from the stored value, so that later changes are not reported too.
    state.restart_at(stored.value, stored.version)
    return Finding(
        key=state.key, ordinal=state.found, kind=kind, sentence=sentence, evidence=evidence
    )


_RawViolation = tuple[CounterViolationKind, str, dict[str, Any]]


def _strayed(state: CounterAuditState, stored: CounterReading) -> _RawViolation:
    evidence = {
        "store": {"value": stored.value, "version": stored.version},
        "events": {"value": state.value, "version": state.writes},
        "base": state.base,
        "sum": state.sum,
    }
    if stored.version == state.writes:
        sentence = (
            f"the stored value is {stored.value:,}, but the {state.writes:,} recorded changes "
            f"result in {state.value:,}: it was changed by {stored.value - state.value:+,} "
            "outside Concord"
        )
    elif stored.version < state.writes:
        sentence = (
            f"the store has {stored.version:,} changes, but {state.writes:,} were recorded: the "
            "counter was written outside Concord"
        )
    else:
        sentence = (
            f"the store has {stored.version:,} changes, but only {state.writes:,} were recorded: "
            "the counter was written outside Concord"
        )
    return CounterViolationKind.STRAYED, sentence, evidence


def _check(
    state: CounterAuditState, event: StoreEvent, counts: CounterAuditCounts, doubled: str
) -> Iterator[_RawViolation]:
    data = event.data
    if event.kind == RESYNCED:
        after = data["after"]
        stored = CounterReading(int(after or 0), int(data["v"]))
        if stored.version == state.writes and not state.matches(stored):
            yield _strayed(state, stored)
        state.note_loss(stored.version)
        state.restart_at(stored.value, stored.version)
        state.known = after is not None
        return
    if event.kind not in CHANGES:
        return
    first, last = version_range(event)
    before, after = int(data["before"]), int(data["after"])
    doubled = doubled or ("a moment before" if data.get("doubled") else "")
    # After a deletion, an addition starts from its caller's initial value instead of `before`.
    may_follow_deletion = first > 1 and (state.is_deleted or not state.known)
    if state.is_deleted and first == 1:  # The tombstone was removed, and this is a new counter.
        state.restart_at(before, 0)
    state.note_loss(first - 1)
    # A gap in a shared stream has not affected a counter whose versions are still consecutive.
    is_checkable = first > 1 if first == state.writes + 1 else state.known
    if not is_checkable:
        state.restart_at(before, first - 1)
    else:
        id_ = str(data["id"])
        if before != state.value or first != state.writes + 1:
            yield _discontinuity(state, first=first, before=before, id_=id_)
            state.restart_at(before, first - 1)
    if doubled:
        summary = f"op id {data['id']} was counted again at version {last}; it was {doubled}"
        yield CounterViolationKind.DOUBLED, summary, {"id": data["id"], "amount": after - before}
        # The duplicate is part of the value now, so later changes are checked from there.
        state.base += after - before
    else:
        state.sum += after - before
    state.value, state.writes = after, last
    if event.kind != EVENT_KINDS[CounterOperation.ADD]:
        yield from _check_bounds(data, after, last, can_fall=True, can_rise=True)
    elif not may_follow_deletion:
        yield from _check_bounds(
            data, after, last, can_fall=after < before, can_rise=after > before
        )
    counts.changes += last - first + 1
    counts.op_ids += last - first + (0 if doubled else 1)
    counts.by_hand += bool(event.actor)
    counts.last_change_us = max(counts.last_change_us, event.at_us)


def _discontinuity(state: CounterAuditState, *, first: int, before: int, id_: str) -> _RawViolation:
    """Return the violation for a change that did not start from the counter's last known state.

    Either the version failed to rise, versions were skipped, or the value was changed outside
    Concord. `first` is the first version that the change wrote, and `before` is its starting value.
    """
    evidence = {
        "id": id_,
        "left": {"value": state.value, "version": state.writes},
        "began": {"value": before, "version": first},
    }
    if first <= state.writes:
        summary = (
            f"version {first:,} was written after version {state.writes:,}: the store lost writes"
        )
        return CounterViolationKind.VERSION_FELL, summary, evidence
    if first > state.writes + 1:
        summary = (
            f"version {first:,} follows version {state.writes:,}, and the versions in between "
            "have no events"
        )
        return CounterViolationKind.VERSION_SKIPPED, summary, evidence
    summary = (
        f"version {first:,} started at {before:,}, but version {state.writes:,} ended at "
        f"{state.value:,}: the value was changed by {before - state.value:+,} outside Concord"
    )
    return CounterViolationKind.CHAIN_BROKEN, summary, evidence


def _check_bounds(
    data: Mapping[str, Any], after: int, version: int, *, can_fall: bool, can_rise: bool
) -> Iterator[_RawViolation]:
    """Check the bounds that a change moved toward. It may have started outside the other one."""
    low, high = checked_bounds(data)
    is_too_low = can_fall and low is not None and after < low
    is_too_high = can_rise and high is not None and after > high
    if is_too_low or is_too_high:
        summary = (
            f"version {version:,} set the value to {after:,}, which is outside the declared bounds"
        )
        yield (
            CounterViolationKind.BOUND_CROSSED,
            summary,
            {"minimum": low, "maximum": high, "after": after},
        )


def _finding(
    state: CounterAuditState,
    event: StoreEvent,
    kind: CounterViolationKind,
    summary: str,
    details: Any,
) -> Finding:
    state.found += 1
    return Finding(
        key=state.key,
        ordinal=state.found,
        kind=kind,
        sentence=summary,
        evidence={"version": event.version, "at": event.at.isoformat(), **details},
    )
