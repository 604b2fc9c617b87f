"""The counter checker accepts a valid history and finds every kind of violation."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from coordination.counters.core.types import CounterReading
from coordination.counters.observe.checker import (
    CounterAuditCounts,
    CounterAuditState,
    CounterViolationKind,
    check_event,
    compare_with_store,
)
from coordination.counters.observe.projection import RESYNCED, CounterRecordState, apply, new_record
from coordination.kernel.events import StoreEvent
from coordination.kernel.violations import Finding

KEY = "redis a"
BEGIN_US = 1_795_000_000_000_000


def change(number: int, before: int, after: int, **data: Any) -> StoreEvent:
    """Return the change event with version `number`. `v` overrides the store's version."""
    kind = data.pop("kind", "counter.added")
    told = {"id": f"op-{number}", "before": before, "after": after, "v": number}
    return StoreEvent(
        kind=kind,
        object="counter",
        name=KEY,
        version=number,
        at_us=BEGIN_US + number * 1_000,
        node="test",
        actor=data.get("actor", ""),
        data=told | data,
    )


def resynced(number: int, after: int | None, v: int, **data: Any) -> StoreEvent:
    event = change(number, 0, 0, kind=RESYNCED)
    return replace(event, data={"after": after, "v": v} | data)


def history(amounts: list[int]) -> list[StoreEvent]:
    """Return a valid history."""
    value, events = 0, []
    for number, amount in enumerate(amounts, 1):
        events.append(change(number, value, value + amount))
        value += amount
    return events


def judged(events: list[StoreEvent]) -> tuple[CounterAuditState, CounterAuditCounts, list[Finding]]:
    watch, counts, findings = CounterAuditState(KEY), CounterAuditCounts(), list[Finding]()
    for event in events:
        findings += check_event(watch, event, counts)
    return watch, counts, findings


AMOUNTS = st.lists(st.integers(-9, 9), min_size=1, max_size=30)


@given(AMOUNTS)
def test_valid_history_has_no_violations(amounts: list[int]) -> None:
    watch, counts, findings = judged(history(amounts))
    assert not findings
    assert watch.base + watch.sum == watch.value == sum(amounts)
    assert (counts.changes, counts.op_ids, counts.gaps) == (len(amounts), len(amounts), 0)
    assert compare_with_store(watch, CounterReading(sum(amounts), len(amounts))) is None


@given(AMOUNTS, st.integers(0, 29), st.integers(-5, 5).filter(bool))
def test_a_value_changed_between_two_events_is_found_once(
    amounts: list[int], at: int, by: int
) -> None:
    events = history(amounts)
    at = 1 + at % len(events)
    moved = [
        change(
            number,
            event.data["before"] + by,
            event.data["after"] + by,
        )
        for number, event in enumerate(events[at:], at + 1)
    ]
    watch, _, findings = judged([*events[:at], *moved])
    if moved:
        assert [each.kind for each in findings] == [CounterViolationKind.CHAIN_BROKEN]
    assert watch.base + watch.sum == watch.value


@given(AMOUNTS, st.integers(0, 29), st.integers(-5, 5).filter(bool))
def test_store_mismatch_is_reported_then_adopted(amounts: list[int], more: int, by: int) -> None:
    watch, _, _ = judged(history(amounts))
    for stands in (
        CounterReading(watch.value + by, watch.writes),
        CounterReading(watch.value, watch.writes + 1 + more),
        CounterReading(0, 0),
    ):
        found = compare_with_store(watch, stands)
        assert found is not None
        assert found.kind is CounterViolationKind.STRAYED
        assert compare_with_store(watch, stands) is None


def test_duplicate_op_id_is_reported_and_excluded_from_the_sum() -> None:
    watch, counts = CounterAuditState(KEY), CounterAuditCounts()
    check_event(watch, change(1, 0, 5), counts)
    (found,) = check_event(watch, change(2, 5, 10), counts, duplicate="recorded as event 1 before")

    assert found.kind is CounterViolationKind.DOUBLED
    assert (watch.sum, watch.value) == (5, 10)
    assert (counts.changes, counts.op_ids) == (2, 1)


def test_skipped_or_decreasing_version_is_reported() -> None:
    assert [each.kind for each in judged([change(1, 0, 1), change(2, 1, 2, v=3)])[2]] == [
        CounterViolationKind.VERSION_SKIPPED
    ]
    assert [each.kind for each in judged([*history([1, 1]), change(3, 0, 1, v=1)])[2]] == [
        CounterViolationKind.VERSION_FELL
    ]


def test_a_bound_that_was_crossed_is_found() -> None:
    (found,) = judged([change(1, 0, -1, minimum=0)])[2]
    assert found.kind is CounterViolationKind.BOUND_CROSSED


def test_only_an_addition_may_stay_outside_a_bound_that_it_moves_toward() -> None:
    overdraft = change(1, 0, -5, bounds=[0, None])

    assert judged([overdraft, change(2, -5, -4, minimum=0)])[2] == []
    for wrong in (change(2, -5, -6, minimum=0), change(2, -5, -4, minimum=0, kind="counter.set")):
        (found,) = judged([overdraft, wrong])[2]
        assert found.kind is CounterViolationKind.BOUND_CROSSED


def test_gap_causes_no_violation() -> None:
    lost = [change(1, 0, 1), change(4, 3, 4), change(5, 4, 5), change(6, 9, 10)]
    watch, counts, findings = judged(lost)
    assert counts.gaps == 1
    assert [each.evidence["version"] for each in findings] == [6]
    assert watch.value == 10

    another = [change(1, 0, 1), change(2, 7, 8, v=1, era=1), change(3, 8, 9, v=2, era=1)]
    _, counts, findings = judged(another)
    assert (counts.changes, counts.gaps, findings) == (3, 1, [])


def test_checking_continues_from_a_snapshot() -> None:
    watch, counts, findings = judged(
        [change(1, 0, 1), resynced(2, 8, 5, era=1), change(3, 8, 9, v=6, era=1)]
    )
    assert not findings
    assert (watch.value, watch.writes, counts.gaps) == (9, 6, 1)

    watch, _, findings = judged(
        [change(1, 0, 1), resynced(2, None, 0, era=1), change(3, 0, 4, v=1, era=1)]
    )
    assert not findings
    assert watch.value == 4


def test_unreadable_event_is_counted_and_skipped() -> None:
    watch, counts, findings = judged([change(1, 0, 1), change(2, 1, 2, v="x"), change(3, 2, 3)])
    assert (counts.unreadable, findings, watch.value) == (1, [], 3)


def test_checked_events_are_ignored() -> None:
    events = history([1, 2])
    watch, counts, findings = judged([*events, *events])
    assert (counts.changes, findings, watch.value) == (2, [], 3)


@given(AMOUNTS)
def test_record_matches_its_events_despite_repeats_and_reloads(amounts: list[int]) -> None:
    events = history(amounts)
    record = new_record(events[0])
    for event in events:
        apply(record, event)
        row = record.as_row()
        apply(record, event)
        assert CounterRecordState.from_row(row) == record
    assert (record.value, record.writes, record.gap) == (sum(amounts), len(amounts), False)
    assert sum(record.rates.values()) == record.changes == len(amounts)


def test_a_saved_deletion_ends_with_a_write_that_an_older_auditor_checks() -> None:
    saved = CounterAuditState("redis a", known=True, writes=2, is_deleted=True).as_json()
    assert saved.keys() == {"era", "known", "value", "writes", "base", "sum", "found"}

    absent = CounterReading(0, 0)
    assert CounterAuditState.from_json("redis a", 2, saved).matches(absent)
    assert not CounterAuditState.from_json("redis a", 3, saved | {"writes": 3}).matches(absent)
