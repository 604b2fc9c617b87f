"""The feed topics of the lock list, of one lock and of the wait-for graph."""

import pytest

from coordination.locks.observe.records import LockRecord, LockRefusal
from dashboard.limits import PAGE_ROWS
from tests.support.dashboard import users
from tests.support.dashboard.locks import (
    Teller,
    again,
    grant,
    held,
    now,
    queued,
    record,
    save,
)
from tests.support.dashboard.transactions import Story, observe
from tests.support.dashboard.users import Web, session_of, viewer
from tests.support.dashboard.websocket import TopicState, tab

web, settled = users.web, users.settled

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=["default", "bank_a", "bank_b"]),
    pytest.mark.usefixtures("settled"),
    pytest.mark.cases(ci=0),
]


@pytest.fixture
def session(transactional_db: None) -> str:
    return session_of(viewer())


def test_a_list_starts_with_a_snapshot_and_goes_on_with_deltas(web: Web, session: str) -> None:
    teller = Teller()
    first = record("a", holders=[held("x", 7)])
    teller.tell(first)
    with tab(web, session) as client:
        state = TopicState(client, "locks", filter="")
        assert state.names == {"a"}
        teller.tell(record("b", holders=[held("y", 9_007_199_254_740_993)]))
        state.until(lambda k: "b" in k.names)
        assert state.rows["redis lock b"]["token"] == "9007199254740993"
        teller.tell(again(first, waiters=[queued("z")], waiting=1))
        state.until(lambda k: k.rows["redis lock a"]["waiting"] == 1)
        assert state.rows["redis lock a"]["next"] == "z"
        state.until(lambda k: k.agg.get("counts", {}).get("queued") == 1)


def test_rows_enter_and_leave_a_filtered_list(web: Web, session: str) -> None:
    teller = Teller()
    with tab(web, session) as client:
        state = TopicState(client, "locks", filter="name:order:* queue:>0")
        made = record("order:1", holders=[held("x", 7)], waiters=[queued("z")])
        teller.tell(made, record("stock:1", holders=[held("x", 8)], waiters=[queued("z")]))
        state.until(lambda k: k.names == {"order:1"})
        teller.tell(again(made, waiters=[], waiting=0))
        state.until(lambda k: not k.rows)


def test_a_lease_expires_without_an_event(web: Web, session: str) -> None:
    teller = Teller()
    with tab(web, session) as client:
        state = TopicState(client, "locks", filter="state:ran_out")
        teller.tell(record("short", holders=[held("x", 7, ago_s=1, left_s=2)]))
        state.until(lambda k: k.names == {"short"})


def test_a_violation_without_an_event_arrives_with_the_next_reload(web: Web, session: str) -> None:
    Teller().tell(record("a", holders=[held("x", 7)]))
    with tab(web, session) as client:
        state = TopicState(client, "locks", filter="")
        LockRecord.objects.update(disputed="two held it at once")
        state.until(lambda k: bool(k.rows["redis lock a"]["disputed"]), within_s=20)


def test_after_any_churn_a_list_equals_a_fresh_snapshot(web: Web, session: str) -> None:
    teller = Teller()
    save(*(record(f"n:{i:03}") for i in range(PAGE_ROWS + 30)))
    with tab(web, session) as client, tab(web, session) as other:
        state = TopicState(client, "locks", filter="")
        for version in range(2, 6):
            teller.tell(
                *(
                    record(
                        f"n:{i:03}",
                        version=version,
                        holders=[held("x", version * 1_000 + i)],
                        waiters=[queued("w")] * ((i * version) % 4),
                    )
                    for i in range(0, PAGE_ROWS + 30, version)
                )
            )
        teller.tell(record("zz", disputed="look"))
        state.until(lambda k: "zz" in k.names)
        while True:
            try:
                state.step(within_s=2)
            except TimeoutError:
                break
        fresh = TopicState(other, "locks", filter="")
        assert state.rows == fresh.rows
        assert len(state.rows) == PAGE_ROWS


def test_transactions_and_locks_share_one_feed_and_one_socket(web: Web, session: str) -> None:
    story = Story()
    observe(story)
    teller = Teller()
    with tab(web, session) as client:
        client.say(t="sub", topic="overview")
        client.say(t="sub", topic="transactions", filter="")
        state = TopicState(client, "locks", filter="")
        teller.tell(record("a", holders=[held("x", 7)]))
        state.until(lambda k: k.names == {"a"})
        observe(story.committed())
        frame = client.next("d", topic="transactions")
        while not any(row["state"] == "committed" for row in frame["up"]):
            frame = client.next("d", topic="transactions")


def test_the_lock_topic_sends_grants_and_rejected_operations(web: Web, session: str) -> None:
    teller = Teller()
    made = record("order:7", holders=[held("x", 7, metadata={"job": 3})])
    teller.tell(made)
    with tab(web, session) as client:
        state = TopicState(client, "lock:redis lock order:7")
        assert state.rows[made.key]["holders"][0]["metadata"] == {"job": 3}
        assert state.agg["grants"] == []
        grant(made, 7, "x", ago_s=3)
        teller.tell(again(made, waiters=[queued("z")], waiting=1))
        state.until(lambda k: bool(k.rows[made.key]["waiters"]))
        state.until(lambda k: bool(k.agg["grants"]))
        assert state.agg["grants"][0]["token"] == "7"
        LockRefusal.objects.create(key=made.key, at=now(), what="shop.Order 7", token=5, newer=7)
        state.until(lambda k: bool(k.agg["refusals"]), within_s=20)
        assert state.agg["refusals"][0]["verb"] == "write"


def test_an_unknown_lock_is_sent_once_it_is_recorded(web: Web, session: str) -> None:
    teller = Teller()
    with tab(web, session) as client:
        state = TopicState(client, "lock:redis lock later")
        assert not state.rows
        teller.tell(record("later", holders=[held("x", 7)]))
        state.until(lambda k: bool(k.rows))


def test_the_wait_graph_is_resent_when_it_changes(web: Web, session: str) -> None:
    teller = Teller()
    with tab(web, session) as client:
        state = TopicState(client, "waits")
        assert state.agg["edges"] == []
        teller.tell(
            record("k", holders=[held("a", 1)], waiters=[queued("b")]),
            record("l", holders=[held("b", 2)], waiters=[queued("a")]),
        )
        state.until(lambda k: len(k.agg["cycles"]) == 1)
        assert {edge["waiter_owner"] for edge in state.agg["edges"]} == {"a", "b"}
        beat = client.next("hb")
        while (beat["rail"] or {}).get("deadlocks") != 1:
            beat = client.next("hb", within_s=20)


@pytest.mark.parametrize(
    "topic",
    [
        "lock:",
        "lock:redis",
        "lock:redis lock",
        "lock:r LOCK x",
        "lock:r lock \u0007",
    ],
)
def test_a_bad_topic_closes_the_socket(web: Web, session: str, topic: str) -> None:
    with tab(web, session) as client:
        client.next("hello")
        client.say(t="sub", topic=topic)
        assert client.closed() == 4400


def test_another_lists_filter_key_gives_an_error_frame(web: Web, session: str) -> None:
    with tab(web, session) as client:
        client.next("hello")
        client.say(t="sub", topic="locks", filter="kind:2pc")
        assert "2pc" in client.next("err")["message"]
        assert TopicState(client, "locks", filter="kind:lock").rows == {}


def test_an_unreadable_row_does_not_block_later_events(web: Web, session: str) -> None:
    teller = Teller()
    with tab(web, session) as client:
        state = TopicState(client, "locks", filter="")
        odd = record("odd", holders=[held("x", 6)])
        odd.holders[0]["token"] = "none at all"
        teller.tell(odd)
        LockRecord.objects.filter(name="odd").delete()
        teller.tell(record("next", holders=[held("x", 7)]))
        state.until(lambda k: "next" in k.names)
