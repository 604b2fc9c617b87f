"""How events update message histories, and when queues are polled."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from coordination.kernel.events import StoreEvent
from coordination.queues.observe.poll_schedule import BUSY_S, IDLE_S, TIME_SHARE_MAX, PollSchedule
from coordination.queues.observe.projection import (
    HISTORIES_PER_CALL,
    HISTORY_LENGTH,
    fold,
    summarize,
)

AT_US = 1_795_000_000_000_000


def event(kind: str, *ids: str, number: int = 1, **data: Any) -> StoreEvent:
    return StoreEvent(
        kind=kind,
        object="queue",
        name=f"redis a {number}.1",
        version=1,
        at_us=AT_US,
        node="orders",
        data={"ids": list(ids), "op": "op1", **data},
    )


def lives(*events: StoreEvent) -> dict[str, dict[str, Any]]:
    numbered = [replace(each, id=number) for number, each in enumerate(events, 1)]
    return {history.message: history.as_row() for history in fold([numbered])}


def test_history_lists_events_in_order() -> None:
    row = lives(
        event("message.published", "m", priorities=[3], groups=["g"], dues=[0]),
        event("message.taken", "m", attempts=[1], until=2_000_000),
        event("message.retried", "m", errors=['"boom"'], dues=[5_000_000]),
    )["m"]

    assert [each["kind"] for each in row["life"]] == ["published", "taken", "retried"]
    assert (row["state"], row["priority"], row["group"]) == ("waiting", 3, "g")
    assert (row["attempts"], row["taker"], row["error"]) == (1, "op1", "boom")
    assert row["due_at"] == "1970-01-01T00:00:05+00:00"
    assert row["until"] is None
    assert row["life"][1]["attempt"] == 1


def test_released_attempt_is_not_counted() -> None:
    taken = event("message.taken", "m", attempts=[2], until=1)
    assert lives(taken, event("message.released", "m"))["m"]["attempts"] == 1
    alone = lives(event("message.released", "m"))["m"]
    assert (alone["uncounted_attempts"], "attempts" in alone) == (1, False)


def test_redriven_message_resets_columns_but_keeps_history() -> None:
    row = lives(
        event("message.taken", "m", attempts=[5], until=1),
        event("message.died", "m", error='"x"', to="a.dlq"),
        event("message.redriven", "m", source="a.dlq"),
    )["m"]
    assert (row["state"], row["attempts"], row["source"]) == ("waiting", 0, "a.dlq")
    assert (row["ended_at"], row["went_to"]) == (None, "")
    assert len(row["life"]) == 3


def test_stale_receipt_alone_creates_no_record() -> None:
    assert lives(event("message.refused", "made-up"))["made-up"]["update_only"] is True


def test_unknown_event_format_changes_nothing() -> None:
    row = lives(event("message.taken", "m", attempts=[], until="soon"))["m"]
    assert (row["update_only"], "state" in row) == (True, False)
    assert lives(event("message.sung", "m")) == {}
    assert lives(event("message.acked")) == {}


def test_histories_are_limited_per_call_and_in_length() -> None:
    ids = [f"m{number}" for number in range(HISTORIES_PER_CALL + 5)]
    assert list(lives(event("message.published", *ids))) == ids[:HISTORIES_PER_CALL]
    assert len(lives(event("message.died", *ids))) == len(ids)
    assert len(lives(*[event("message.retried", "m")] * 50)["m"]["life"]) == HISTORY_LENGTH


def test_summary_has_queue_and_message_count() -> None:
    shown = summarize(replace(event("message.acked", "a", "b"), seq=7))
    assert shown == {
        "key": "redis a",
        "store": "redis",
        "name": "a",
        "what": "message.acked",
        "count": 2,
        "feed_seq": 7,
    }


def test_poll_interval_depends_on_activity_and_cost() -> None:
    rounds = PollSchedule()
    assert rounds.due(["a", "b", "c"], 0.0, limit=2) == ["a", "b"]
    rounds.record_poll("a", 0.0, took_s=0.0, snapshot=1)
    rounds.record_poll("b", 0.0, took_s=1.0, snapshot=1)
    assert rounds.due(["a", "b", "c"], 0.5, limit=9) == ["c"]
    rounds.record_poll("c", 0.5, took_s=0.0, snapshot=None)
    assert rounds.due(["a", "b", "c"], BUSY_S, limit=9) == ["a"]
    rounds.record_poll("a", BUSY_S, took_s=0.0, snapshot=1)
    assert rounds.due(["a", "b", "c"], 3 * BUSY_S, limit=9) == []
    assert rounds.due(["a", "b", "c"], 1 / TIME_SHARE_MAX, limit=9) == ["a", "c", "b"]
    assert IDLE_S > BUSY_S


def test_deleted_queue_is_dropped_from_the_schedule() -> None:
    rounds = PollSchedule()
    assert rounds.due(["a"], 0.0, limit=9) == ["a"]
    rounds.record_poll("a", 0.0, took_s=0.0, snapshot=1)
    assert rounds.due([], 0.0, limit=9) == []
    assert rounds.due(["a"], 0.0, limit=9) == ["a"]
