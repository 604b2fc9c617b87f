"""Which new events are given a feed position, and in which order."""

from datetime import timedelta

from hypothesis import given
from hypothesis import strategies as st

from coordination.base.observer.event_ordering import (
    GAP_TIMEOUT,
    PendingEvent,
    count_within_limit,
    select_events,
)
from coordination.kernel.events import StoreEvent
from coordination.kernel.timestamps import to_us
from tests.support.transactions.transaction_histories import START


def pending(identity: int, name: str, version: int, *, listed: int = 0) -> PendingEvent:
    event = StoreEvent(
        kind="k",
        object="transaction",
        name=name,
        version=version,
        at_us=to_us(START),
        node="bank",
        data={"ids": ["m"] * listed, "count": listed},
    )
    return PendingEvent(id=identity, event=event)


def places(chosen: tuple[PendingEvent, ...]) -> list[tuple[str, int]]:
    return [(item.event.name, item.event.version) for item in chosen]


@given(st.data())
def test_events_of_one_object_enter_in_version_order_whatever_their_ids(data: st.DataObject):
    names = data.draw(st.lists(st.sampled_from("abc"), max_size=12))
    ids = data.draw(st.permutations(range(len(names))))
    versions: dict[str, int] = {}
    given_events = []
    for identity, name in zip(ids, names, strict=True):
        versions[name] = versions.get(name, 0) + 1
        given_events.append(pending(identity, name, versions[name]))
    choice = select_events(given_events, versions={}, now=START)

    assert not choice.held
    for name, last in versions.items():
        of_name = [version for who, version in places(choice.ready) if who == name]
        assert of_name == list(range(1, last + 1))


def test_objects_interleave_by_id():
    events = [pending(4, "a", 2), pending(1, "a", 1), pending(3, "b", 1)]
    choice = select_events(events, versions={}, now=START)

    assert places(choice.ready) == [("a", 1), ("b", 1), ("a", 2)]


def test_waiting_event_does_not_block_other_objects():
    events = [pending(1, "a", 3), pending(2, "a", 4), pending(3, "b", 1)]
    choice = select_events(events, versions={("transaction", "a"): 1}, now=START + GAP_TIMEOUT)

    assert places(choice.ready) == [("b", 1)]
    assert places(choice.held) == [("a", 3), ("a", 4)]


def test_missing_event_is_skipped_after_a_minute():
    events = [pending(1, "a", 3), pending(2, "a", 4)]
    later = START + GAP_TIMEOUT + timedelta(microseconds=1)
    choice = select_events(events, versions={("transaction", "a"): 1}, now=later)

    assert places(choice.ready) == [("a", 3), ("a", 4)]
    assert not choice.late


def test_skipped_event_that_arrives_is_late():
    choice = select_events([pending(9, "a", 2)], versions={("transaction", "a"): 4}, now=START)

    assert places(choice.ready) == [("a", 2)]
    assert {("transaction", "a")} == choice.late


def test_batch_is_limited_by_its_list_items():
    events = [pending(number, "a", number, listed=1_000) for number in range(1, 6)]
    datas = [item.event.data for item in events]

    assert count_within_limit(datas, most=3_000) == 3
    assert count_within_limit(datas, most=10) == 1
    assert count_within_limit(datas, most=5_000) == len(datas)
    assert count_within_limit([], most=1) == 0
