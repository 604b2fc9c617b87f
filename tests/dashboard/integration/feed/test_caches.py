"""The feed topics of the cache list and of one cache."""

import pytest

from tests.support.dashboard import users
from tests.support.dashboard.caches import figures, process, record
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


def test_the_cache_list_is_resent_when_a_cache_changes(web: Web, session: str) -> None:
    first = record("a")
    with tab(web, session) as client:
        state = TopicState(client, "caches")
        assert [row["id"] for row in state.agg["rows"]] == ["a"]
        first.above = 2
        first.save()
        state.until(lambda state: state.agg["rows"][0]["above"] == 2)
        figures(record("b", disputed="late"))
        state.until(lambda state: [row["id"] for row in state.agg["rows"]] == ["b", "a"])


def test_the_cache_topic_sends_its_record_and_processes(web: Web, session: str) -> None:
    made = record("a")
    with tab(web, session) as client:
        state = TopicState(client, "cache:a")
        assert state.rows["a"]["copies"] == 824
        assert len(state.agg["processes"]) == 2
        made.processes = dict([process("web-3:9", copies=7)])
        made.save()
        state.until(lambda state: state.rows["a"]["copies"] == 7)
        assert [each["name"] for each in state.agg["processes"]] == ["web-3:9"]


def test_an_unknown_cache_is_sent_once_it_is_recorded(web: Web, session: str) -> None:
    with tab(web, session) as client:
        state = TopicState(client, "cache:later")
        assert state.rows == {}
        record("later")
        state.until(lambda state: "later" in state.rows)
