"""A batch decodes to the events that were encoded."""

import json

from hypothesis import given

from coordination.base.observer.storage.batch_format import decode_batch, encode_batch
from coordination.kernel.events import StoreEvent
from tests.support.observing.event_lists import event_lists


def round_trip(events: list[StoreEvent], removed: str = "{}") -> list[StoreEvent]:
    batch = encode_batch(events)
    offsets, ages = (json.loads(f"[{each[1:-1]}]") for each in (batch.offsets, batch.ages))
    body = json.loads(batch.body)
    return decode_batch(["lock", events[0].seq, batch.newest_us, offsets, ages, removed, body])


@given(event_lists())
def test_any_events_are_decoded_unchanged(events: list[StoreEvent]) -> None:
    decoded = round_trip(events)

    assert decoded == events
    # Equality would take True for 1.
    assert [json.dumps(each.data, sort_keys=True) for each in decoded] == [
        json.dumps(each.data, sort_keys=True) for each in events
    ]


def test_removed_events_are_left_out() -> None:
    events = [StoreEvent("k", "lock", "a", seq, 5, "", id=seq, seq=seq) for seq in range(10, 16)]

    assert [event.seq for event in round_trip(events, "{[10,12),[14,15)}")] == [12, 13, 15]


def test_a_stored_batch_stays_readable() -> None:
    body = {
        "id": [7, 7],
        "version": [1, 2],
        "kind": [2, 3],
        "name": [4, 4],
        "node": [5, 5],
        "data": {"id": [0, 0], "who": [1, None], "limit": [1, None], "until": [30, None]},
        "codings": {"id": "value", "who": "value", "limit": "number", "until": "time"},
        "values": ["r", {"owner": "o"}, "lock.granted", "lock.released", "a", "web"],
    }
    granted = {"id": "r", "who": {"owner": "o"}, "limit": 1, "until": 1_025}

    assert decode_batch(["lock", 100, 1_000, [0, 2], [5, 0], "{}", body]) == [
        StoreEvent("lock.granted", "lock", "a", 1, 995, "web", "", granted, 7, 100),
        StoreEvent("lock.released", "lock", "a", 2, 1_000, "web", "", {"id": "r"}, 9, 102),
    ]
