"""Applying events to a lock record, and detecting lost events in a stream."""

from __future__ import annotations

import json
from dataclasses import replace
from datetime import datetime

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from coordination.base.observer.event_import.streams import StreamCursor, advance_cursor
from coordination.kernel.events import StoreEvent
from coordination.locks.core.events import LockEvent
from coordination.locks.core.types import Resource, ResourceKind
from coordination.locks.observe.projection import apply, fold, new_record
from coordination.locks.observe.record_state import LockRecordState, snapshot_data
from coordination.locks.stores.event_source import LockEventPage, LockStreamEntry
from tests.support.locks.lock_histories import KEY, History, histories


def folded(events: list[StoreEvent]) -> LockRecordState:
    record = fold(events)
    assert record is not None
    return record


@settings(deadline=None)
@given(histories())
def test_record_tracks_holders_and_waiters(events: list[StoreEvent]) -> None:
    record, held, waiting = new_record(events[0]), set[str](), list[str]()
    for event in events:
        apply(record, event, {})
        id_ = event.data["id"]
        match event.kind.removeprefix("lock."):
            case "granted" | "handed":
                held.add(id_)
                waiting = [each for each in waiting if each != id_]
            case "released" | "expired" | "forced":
                held.discard(id_)
            case "waiting":
                waiting.append(id_)
            case "gave_up":
                waiting.remove(id_)
        row = record.as_row()

        assert record.holders.keys() == held
        assert list(record.waiters) == waiting
        assert (row["holding"], row["waiting"]) == (len(held), len(waiting))
        assert (row["until"] is None) == (not held)
        assert not record.gap
        assert json.loads(json.dumps(row)) == row


@pytest.mark.cases(quick=0)
@settings(deadline=None)
@given(histories(), st.data())
def test_a_replay_gives_the_same_record_wherever_it_was_interrupted(
    events: list[StoreEvent], data: st.DataObject
) -> None:
    cut = data.draw(st.integers(0, len(events)))
    again = data.draw(st.integers(0, cut))

    assert fold(events) == fold(events[again:], fold(events[:cut]))


@pytest.mark.cases(quick=0)
@settings(deadline=None)
@given(histories())
def test_record_round_trips_through_its_database_row(events: list[StoreEvent]) -> None:
    record = folded(events)
    row = record.as_row()
    row["changed_at"] = datetime.fromisoformat(row["changed_at"])

    assert LockRecordState.from_row(row) == record


@pytest.mark.cases(quick=0)
@settings(deadline=None)
@given(histories(), st.data())
def test_snapshot_replaces_the_history_before_it(
    events: list[StoreEvent], data: st.DataObject
) -> None:
    cut = data.draw(st.integers(1, len(events)))
    before = folded(events[:cut])
    base = replace(events[cut - 1], kind="lock.resynced", data=snapshot_data(before))

    assert fold([base, *events[cut:]]) == fold(events)


@pytest.mark.cases(quick=0)
@settings(deadline=None)
@given(histories(), st.data())
def test_lost_events_mark_the_record_until_a_snapshot_comes(
    events: list[StoreEvent], data: st.DataObject
) -> None:
    cut = data.draw(st.integers(0, len(events) - 1))
    lost = data.draw(st.integers(cut, len(events)))
    record = fold([*events[:cut], *events[lost:]])
    whole = folded(events)
    version = whole.version + 1
    snapshot = replace(
        events[-1],
        kind="lock.resynced",
        data=snapshot_data(whole),
        version=version,
        at_us=whole.changed_us,
    )
    told = fold([snapshot], record)

    assert told is not None
    assert not told.gap
    assert (told.holders, told.waiters) == (whole.holders, whole.waiters)
    assert (told.token, told.version) == (whole.token, version)


def test_leaving_removes_the_waiter_and_its_handover() -> None:
    history = History().waiting(0, "a").handed(1, "a", 0).add("gave_up", 2, "a")
    record = folded(history.events)

    assert (record.holders, record.waiters, list(record.held_ms), record.gap) == ({}, {}, [], False)


def test_unknown_release_sets_a_gap_that_an_uncontended_grant_clears() -> None:
    history = History().released(0, "x", 5)
    assert folded(history.events).gap

    record = folded(history.granted(1, "a", 6).events)
    assert not record.gap
    assert list(record.holders) == ["a"]


def test_exclusive_grant_replaces_holders_from_before_a_gap() -> None:
    history = History().granted(0, "a", 5)
    history.era = 1
    record = folded(history.waiting(1, "b").events)
    assert (record.gap, list(record.holders)) == (True, ["a"])

    record = folded(history.granted(2, "c", 6).events)
    assert (record.gap, list(record.holders)) == (False, ["c"])
    assert (record.last_end, record.waiters) == ("unseen", {})


def test_malformed_event_sets_a_gap() -> None:
    record = folded(History().granted(0, "a", 5).add("granted", 1, "b", 6).events)

    assert (record.gap, record.version) == (True, 2)


def test_flat_event_format_is_understood() -> None:
    event = History().granted(0, "a", 5).events[0]
    data = {name: value for name, value in event.data.items() if name not in ("who", "limit")}
    flat = replace(event, data={**data, "owner": "me", "context": "task", "metadata": {"a": 1}})
    (holder,) = folded([flat]).holders.values()

    assert (holder.owner, holder.context, holder.metadata) == ("me", "task", {"a": 1})


# Detecting lost events


def told(position: int, *, at_us: int | None = None, mark: str = "") -> LockStreamEntry:
    event = LockEvent(
        what="lock.granted",
        resource=Resource(ResourceKind.LOCK, KEY),
        at_us=position * 10 if at_us is None else at_us,
        node="",
        id=str(position),
        token=1,
        data={},
    )
    return LockStreamEntry(position=position, checksum=mark or f"p{position}", event=event)


def page(*entries: LockStreamEntry, untrimmed: bool = False) -> LockEventPage:
    return LockEventPage(entries=entries, untrimmed=untrimmed, has_more=False)


def followed(place: StreamCursor, given: LockEventPage) -> tuple[StreamCursor, list[int]]:
    after, imported = advance_cursor(place, given)
    return after, [each.position for each in imported]


AT_THREE = StreamCursor(position=3, checksum="p3", newest_us=30)


@pytest.mark.parametrize(
    ("given", "positions", "era", "position"),
    [
        (page(told(3), told(4), told(9)), [4, 9], 0, 9),
        (page(told(3)), [], 0, 3),
        (page(told(7), told(8)), [7, 8], 1, 8),  # trimmed, or the newest events were lost
        (page(told(3, mark="x"), told(4)), [], 1, 0),  # a different history
        (page(), [], 1, 0),  # flushed, or the newest events were lost
    ],
)
def test_lost_events_are_detected(
    given: LockEventPage, positions: list[int], era: int, position: int
) -> None:
    after, imported = followed(AT_THREE, given)

    assert (imported, after.generation, after.position) == (positions, era, position)
    assert after.missing == (era > 0)
    assert StreamCursor.parse(after.position, after.text()) == after


@pytest.mark.parametrize(
    ("given", "era"),
    [(page(), 0), (page(told(5), untrimmed=True), 0), (page(told(5), untrimmed=False), 1)],
)
def test_a_history_that_was_trimmed_before_it_was_read_is_a_loss(
    given: LockEventPage, era: int
) -> None:
    after, imported = followed(StreamCursor(), given)

    assert (after.generation, len(imported)) == (era, len(given.entries))


def test_store_wide_events_are_skipped() -> None:
    nobodys = replace(told(4, at_us=10**15), ignored=True)
    after, imported = followed(AT_THREE, page(told(3), nobodys, told(5)))

    assert (imported, after.newest_us, after.generation) == ([5], 50, 0)


def test_only_newer_events_of_a_restarted_stream_are_imported() -> None:
    after, _ = advance_cursor(AT_THREE, page())
    after, imported = followed(
        after, page(told(1), told(2), told(3, at_us=31), told(4, at_us=29), untrimmed=True)
    )

    assert imported == [3, 4]
    assert (after.generation, after.position, after.floor_us) == (1, 4, 0)


def test_unreadable_entry_counts_as_a_loss() -> None:
    after, imported = followed(
        AT_THREE, page(told(3), LockStreamEntry(position=4, checksum="x", event=None), told(5))
    )

    assert (imported, after.generation, after.position) == ([5], 1, 5)
