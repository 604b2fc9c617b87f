"""The feed topics of queues follow the records and send only what changed."""

import pytest

from coordination.queues.bulk.tables import BulkAction, BulkState, QueueSweep
from tests.support.dashboard import users
from tests.support.dashboard.queues import (
    again,
    ago,
    flow,
    in_flight,
    letter,
    record,
    sweep,
)
from tests.support.dashboard.transactions import observe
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
    observe()
    return session_of(viewer())


def test_the_list_sends_only_changed_rows(web: Web, session: str) -> None:
    first, second = record("a", ready=1), record("b", ready=2)
    with tab(web, session) as client:
        state = TopicState(client, "queues", filter="")
        assert {row["name"] for row in state.rows.values()} == {"a", "b"}
        again(first, ready=7)
        state.until(lambda state: state.rows["redis a"]["ready"] == 7)
        assert [row["id"] for row in state.frames[-1]["up"]] == ["redis a"]
        record("c", dead=2)
        state.until(lambda state: "redis c" in state.rows)
        assert state.rows["redis c"]["rank"] == 1
        second.delete()
        state.until(lambda state: "redis b" not in state.rows)
        state.until(lambda state: state.agg["counts"].get("dead") == 1)


def test_rows_enter_and_leave_a_time_dependent_filter(web: Web, session: str) -> None:
    row = record("a", ready=4, oldest_s=1)
    with tab(web, session) as client:
        state = TopicState(client, "queues", filter="state:backing_up")
        assert state.rows == {}
        again(row, oldest_at=ago(45))
        state.until(lambda state: "redis a" in state.rows)
        again(row, oldest_at=None, ready=0)
        state.until(lambda state: state.rows == {})


def test_the_queue_topic_sends_only_changed_sections(web: Web, session: str) -> None:
    made = record("emails", ready=3, dead=1)
    flow(made, came=12, acked=10)
    letter(made, "550 no such user")
    with tab(web, session) as client:
        state = TopicState(client, "queue:redis emails")
        assert state.rows["redis emails"]["ready"] == 3
        assert state.agg["dead_letters"]["count"] == 1
        assert state.agg["flight"] == []
        taken = in_flight(made, left_s=20)
        state.until(lambda state: len(state.agg["flight"]) == 1)
        assert set(state.frames[-1]["agg"]) <= {"flight", "latest", "buckets"}
        assert state.agg["flight"][0]["id"] == taken.message
        again(made, dead=9)
        state.until(lambda state: state.rows["redis emails"]["dead"] == 9)


def test_the_progress_of_a_bulk_operation_is_sent(web: Web, session: str) -> None:
    made = record("emails", ready=1_000)
    row = sweep(made, BulkAction.PURGE, BulkState.RUNNING, done=200, at_most=1_000)
    with tab(web, session) as client:
        state = TopicState(client, "queue:redis emails")
        assert state.agg["sweeps"][0]["done"] == 200
        QueueSweep.objects.filter(op=row.op).update(done=600)
        state.until(lambda state: state.agg["sweeps"][0]["done"] == 600)
        QueueSweep.objects.filter(op=row.op).update(state="done", done=1_000)
        state.until(lambda state: state.agg["sweeps"][0]["state"] == "done")


def test_an_unknown_queue_is_sent_once_it_is_recorded(web: Web, session: str) -> None:
    with tab(web, session) as client:
        state = TopicState(client, "queue:redis later")
        assert state.rows == {}
        record("later", ready=5)
        state.until(lambda state: "redis later" in state.rows)


@pytest.mark.parametrize("topic", ["queue:", "queue:redis", "queue:\x00 a"])
def test_an_invalid_topic_closes_the_socket(web: Web, session: str, topic: str) -> None:
    with tab(web, session) as client:
        client.say(t="sub", topic=topic)
        assert client.closed() == 4400
