"""Splitting events into batches changes no record and no finding; a busy batch writes few rows."""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime
from itertools import pairwise
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from coordination.base.observer.projections import ROUTINE_ROWS_MAX, ProjectionBatch
from coordination.counters.observe import checker as counter_checker
from coordination.counters.observe import writer as counters
from coordination.counters.observe.projection import CounterRecordState
from coordination.kernel.events import StoreEvent
from coordination.locks.observe import checker as lock_checker
from coordination.locks.observe import writer as locks
from coordination.locks.observe.record_state import LockRecordState
from coordination.queues.observe import writer as queues
from tests.support.locks.lock_histories import BEGIN_US, KEY, SECOND, History, histories

Row = dict[str, Any]


def saved(batch: ProjectionBatch, events: Sequence[StoreEvent]) -> dict[str, list[Row]]:
    """Apply the events, and return the rows that each statement saves, by the statement's SQL."""
    batch.apply(events)
    saves = [save for save in batch.statements() if save.params and type(save.params[0]) is str]
    return {save.sql: json.loads(save.params[0]) for save in saves}


def damaged(events: list[StoreEvent], data: st.DataObject) -> list[StoreEvent]:
    """Drop some events, which causes gaps, or violations if the versions do not show the loss."""
    lost = data.draw(st.sets(st.integers(1, len(events)), max_size=3))
    is_hidden = data.draw(st.booleans())
    remaining = [event for index, event in enumerate(events) if index not in lost]
    return [
        replace(event, id=number, seq=number, version=number if is_hidden else event.version)
        for number, event in enumerate(remaining, 1)
    ]


def split(events: list[StoreEvent], data: st.DataObject) -> list[list[StoreEvent]]:
    cuts = sorted({0, len(events), *data.draw(st.lists(st.integers(0, len(events))))})
    return [events[start:end] for start, end in pairwise(cuts)]


def lock_results(batches: list[list[StoreEvent]]) -> object:
    """Fold and check the batches, keeping nothing in between but what the database would store."""
    records: dict[str, LockRecordState] = {}
    grants, other_rows, findings = dict[int, Row](), list[str](), list[object]()
    state, counts = lock_checker.LockAuditState(KEY), lock_checker.LockAuditCounts()
    for events in batches:
        rows = saved(locks.LockProjection().batch(records), events)
        (row,) = rows.pop(locks.SAVE)
        row["changed_at"] = datetime.fromisoformat(row["changed_at"])
        records = {KEY: LockRecordState.from_row(row)}
        grants |= {each["token"]: each for each in rows.pop(locks.SAVE_GRANTS, ())}
        other_rows += [json.dumps(each) for table in rows.values() for each in table]
        findings += [lock_checker.check_event(state, event, counts) for event in events]
        state = state.from_json(KEY, state.version, json.loads(json.dumps(state.as_json())))
    return records, grants, sorted(other_rows), findings, state, counts


@pytest.mark.cases(quick=0)
@settings(deadline=None)
@given(histories(), st.data())
def test_any_split_of_lock_events_gives_the_same_rows_and_findings(
    history: list[StoreEvent], data: st.DataObject
) -> None:
    events = damaged(history, data)

    assert lock_results(split(events, data)) == lock_results([events])


def counter_results(batches: list[list[StoreEvent]]) -> object:
    records: dict[str, CounterRecordState] = {}
    state, counts = counter_checker.CounterAuditState("s c"), counter_checker.CounterAuditCounts()
    findings = list[object]()
    for events in batches:
        (row,) = saved(counters.CounterProjection().batch(records), events)[counters.SAVE]
        records = {"s c": CounterRecordState.from_row(row)}
        findings += [counter_checker.check_event(state, event, counts) for event in events]
        state = state.from_json("s c", state.version, state.as_json())
    return records, findings, state, counts


@pytest.mark.cases(quick=0)
@settings(deadline=None)
@given(st.integers(1, 100), st.integers(0, 10), st.data())
def test_any_split_of_counter_events_gives_the_same_record_and_findings(
    length: int, every_s: int, data: st.DataObject
) -> None:
    history = [
        StoreEvent(
            "counter.added",
            "counter",
            "s c",
            number,
            BEGIN_US + number * every_s * SECOND,
            "n",
            data={"id": f"op{number}", "before": number - 1, "after": number, "v": number},
        )
        for number in range(1, length + 1)
    ]
    events = damaged(history, data)

    assert counter_results(split(events, data)) == counter_results([events])


def cycles(key: str, count: int, *, every_s: float = 0.001) -> History:
    history = History(key)
    for token in range(1, count + 1):
        history.granted(token * every_s, f"r{token}", token)
        history.released(token * every_s, f"r{token}", token)
    return history


def grant_rows(events: list[StoreEvent]) -> list[Row]:
    return saved(locks.LockProjection().batch({}), events)[locks.SAVE_GRANTS]


def test_quiet_batch_saves_every_grant() -> None:
    events = cycles("s lock a", ROUTINE_ROWS_MAX - 1).events + cycles("s lock b", 1).events

    assert [row["omitted"] for row in grant_rows(events)] == [0] * ROUTINE_ROWS_MAX


def test_busy_batch_saves_the_latest_grant_of_each_lock_and_counts_the_others() -> None:
    events = [event for number in range(100) for event in cycles(f"s lock {number}", 10).events]

    assert [(row["token"], row["omitted"]) for row in grant_rows(events)] == [(10, 9)] * 100


def test_omitted_grants_are_counted_in_their_own_ten_seconds() -> None:
    counts: dict[str, int] = {}
    for row in grant_rows(cycles(KEY, 250, every_s=0.1).events):
        period = row["granted_at"][:18]
        counts[period] = counts.get(period, 0) + 1 + row["omitted"]

    assert list(counts.values()) == [99, 100, 51]


def test_busy_batch_saves_every_grant_that_is_not_routine() -> None:
    history = History().granted(0, "earlier", 1)
    records: dict[str, LockRecordState] = {}
    locks.LockProjection().batch(records).apply(history.events)
    history.released(0, "earlier", 1)
    history.granted(0, "expired", 2).expired(1, "expired", 2)
    history.granted(1, "forced", 3).add("forced", 1, "forced", 3)
    history.granted(1, "renewed", 4).renewed(1, "renewed", 4).released(1, "renewed", 4)
    history.granted(1, "open", 5, mode="shared")
    for token in range(6, 206):
        history.granted(2, "routine", token, mode="shared").released(2, "routine", token)
    rows = saved(locks.LockProjection().batch(records), history.events[1:])[locks.SAVE_GRANTS]

    assert [row["request"] for row in rows] == [
        "earlier",
        "expired",
        "forced",
        "renewed",
        "open",
        *["routine"] * ROUTINE_ROWS_MAX,
    ]


def queue_events(queue: str, message: str, *kinds: str) -> list[StoreEvent]:
    data = {"ids": [message], "attempts": [1], "until": BEGIN_US}
    return [
        StoreEvent(f"message.{kind}", "queue", f"s {queue} 1", 1, BEGIN_US, "n", data=data)
        for kind in kinds
    ]


def test_busy_batch_creates_records_for_a_sample_of_routine_messages_and_for_all_others() -> None:
    routine = ("published", "taken", "acked")
    events = [
        *(event for number in range(200) for event in queue_events("a", f"m{number}", *routine)),
        *queue_events("a", "earlier", "taken", "acked"),
        *queue_events("a", "waiting", "published"),
        *queue_events("a", "in flight", "published", "taken"),
        *queue_events("a", "retried", "published", "taken", "retried", "taken", "acked"),
        *queue_events("b", "alone", *routine),
    ]
    rows = saved(queues.QueueProjection().batch({}), events)

    assert [(row["message"], row["update_only"]) for row in rows[queues.SAVE_HISTORIES]] == [
        *((f"m{number}", False) for number in range(ROUTINE_ROWS_MAX // 2)),
        ("earlier", True),
        *((message, False) for message in ("waiting", "in flight", "retried", "alone")),
    ]
    assert sum(row["events"] for row in rows[queues.SAVE_QUEUES]) == len(events)
