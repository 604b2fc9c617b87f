"""The feed topics of the counter list and of one counter."""

import pytest

from coordination import counter
from coordination.counters.observe.records import CounterRecord
from tests.support.dashboard import users
from tests.support.dashboard.counters import STORE, count, observe, record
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


def test_a_list_follows_every_change(web: Web, session: str) -> None:
    count("a", 1)
    with tab(web, session) as client:
        state = TopicState(client, "counters", filter="")
        assert state.rows["database a"]["value"] == 1
        count("a", 5)
        count("b", 2)
        state.until(lambda s: "database b" in s.rows and s.rows["database a"]["value"] == 6)
        assert state.rows["database a"]["last"]["after"] == 6


def test_a_list_follows_a_batch_of_which_the_feed_has_only_the_last_events(
    web: Web, session: str
) -> None:
    count("a", 1)
    with tab(web, session) as client:
        state = TopicState(client, "counters", filter="")
        counter("b", using=STORE).add_many([(1, f"op-{number}") for number in range(60)])
        count("a", *[1] * 110)
        state.until(lambda s: s.rows["database a"]["value"] == 111 and "database b" in s.rows)
        assert state.rows["database b"]["value"] == 60


def test_a_counter_becomes_idle_without_an_event(web: Web, session: str) -> None:
    with tab(web, session) as client:
        record("a", 3, ago_s=3)  # only now, because a web process's first socket can take seconds
        state = TopicState(client, "counters", filter="state:counting")
        assert list(state.rows) == ["redis a"]
        state.until(lambda s: not s.rows)


def test_a_sharded_counter_is_one_row_with_the_sum(web: Web, session: str) -> None:
    hot = counter("hot", initial=10, shards=4, using=STORE)
    hot.add(1, op_id="first")
    observe()
    with tab(web, session) as client:
        state = TopicState(client, "counters", filter="")
        assert list(state.rows) == ["database hot"]
        hot.add_many([(1, f"op-{number}") for number in range(20)])
        observe()
        state.until(lambda s: s.rows["database hot"]["value"] == 31)
        assert list(state.rows) == ["database hot"]


def test_the_counter_topic_sends_its_history(web: Web, session: str) -> None:
    count("a", 1, 2)
    with tab(web, session) as client:
        state = TopicState(client, "counter:database a")
        assert [each["version"] for each in state.agg["changes"]] == [2, 1]
        counter("a", using=STORE).adjust(4, actor="ada", reason="four were forgotten")
        observe()
        state.until(lambda s: s.rows["database a"]["value"] == 7)
        while len(state.agg["changes"]) < 3:
            state.step()
        assert state.agg["changes"][0]["actor"] == "ada"


def test_a_violation_reaches_an_open_page_without_an_event(web: Web, session: str) -> None:
    count("a", 1)
    with tab(web, session) as client:
        state = TopicState(client, "counter:database a")
        CounterRecord.objects.filter(name="a").update(disputed="version 2 began at 9")
        state.until(lambda s: s.rows["database a"]["disputed"] == "version 2 began at 9")


def test_an_unknown_counter_is_sent_after_its_first_change(web: Web, session: str) -> None:
    with tab(web, session) as client:
        state = TopicState(client, "counter:database new")
        assert state.rows == {}
        count("new", 3)
        state.until(lambda s: s.rows.get("database new", {}).get("value") == 3)


def test_topic_of_a_counter_with_a_space_in_its_name_follows_changes(web, session):
    count("a 1", 1)
    with tab(web, session) as client:
        state = TopicState(client, "counter:database {a 1}")
        count("a 1", 2)
        state.until(lambda s: len(state.agg["changes"]) == 2)
