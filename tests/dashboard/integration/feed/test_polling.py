"""Polls return what a socket receives, with the same permissions and limits."""

import pytest
from django.db import OperationalError, connection
from django.test import Client

from dashboard.feed import polling
from dashboard.limits import BROWSER_POLL_S, SOCKETS_PER_USER, TOPICS_PER_SOCKET
from tests.support.dashboard import users
from tests.support.dashboard.browser import cache_scenes, counter_scenes, lock_scenes, queue_scenes
from tests.support.dashboard.transactions import Story, observe
from tests.support.dashboard.users import make_user, session_of, signed_in, viewer
from tests.support.dashboard.websocket import tab

web, settled = users.web, users.settled

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=["default", "bank_a", "bank_b"]),
    pytest.mark.usefixtures("settled"),
    pytest.mark.cases(ci=0),
]


@pytest.fixture(autouse=True)
def _no_earlier_polls(monkeypatch):
    monkeypatch.setattr(polling, "_RATE_LIMIT", polling.PollRateLimit())


def poll(client, *topics, **query):
    return client.get("/feed.json", {"topic": topics, **query})


def without_times(frame):
    """Return the parts of a snapshot that do not depend on when it was read."""
    rows = [(sorted(row), row.get("id", row.get("gid"))) for row in frame.get("rows", ())]
    return sorted(frame), rows, sorted(frame.get("agg", ())), frame.get("ev")


def test_every_topic_has_the_same_snapshot_as_on_a_socket(web):
    lock_scenes.every_state()
    counter_scenes.every_state()
    cache_scenes.every_state()
    queue_scenes.every_state()
    observe(story := Story().committed())
    lists = ["transactions", "locks", "counters", "queues"]
    details = [f"transaction:{story.gid}", "lock:redis lock stock:7", "counter:redis stock:7"]
    details += ["queue:redis emails", "cache:catalog"]
    missing = ["transaction:my_site-0-0", "lock:redis lock none", "queue:redis none"]
    user = viewer()
    for topics in ([*lists, "overview", "waits", "workers", "caches"], details + missing):
        heartbeat, *frames = poll(signed_in(user), *topics).json()["frames"]
        with tab(web, session_of(user), path="/ws/concord-feed") as socket:
            assert sorted(socket.next("hb")) == sorted(heartbeat)
            for topic, frame in zip(topics, frames, strict=True):
                socket.say(t="sub", topic=topic)
                expected = socket.next("snap", topic=topic)
                if topic in lists:  # a socket may get the counts in a later frame
                    assert frame["agg"].pop("counts")
                    expected["agg"].pop("counts")
                assert without_times(frame) == without_times(expected), topic
                assert bool(frame.get("rows")) == (topic in lists + details), topic


def test_a_list_is_filtered():
    observe(wanted := Story(name="wanted").committed(), Story().committed())
    response = poll(signed_in(viewer()), "transactions", filter="name:wanted")
    assert [row["gid"] for row in response.json()["frames"][1]["rows"]] == [wanted.gid]
    assert "no-store" in response["Cache-Control"]


@pytest.mark.parametrize("text", ["state:votng", "\x00", "x" * 600], ids=["value", "nul", "long"])
def test_an_invalid_filter_gives_an_error_frame_and_a_stale_page(text):
    heartbeat, frame = poll(signed_in(viewer()), "transactions", filter=text).json()["frames"]
    assert (bool(heartbeat["cause"]), frame["t"]) == (True, "err")


def test_a_poll_needs_a_login_and_the_view_permission():
    assert poll(Client(), "locks").status_code == 401
    assert poll(signed_in(make_user("nobody")), "locks").status_code == 403


def test_unknown_and_too_many_topics_are_rejected():
    client = signed_in(viewer())
    for topics in (["users"], ["locks\n"], ["lock:a"], ["locks"] * (TOPICS_PER_SOCKET + 1)):
        assert poll(client, *topics).status_code == 400, topics


def test_each_user_may_poll_for_as_many_tabs_as_may_have_sockets(monkeypatch):
    client, other = signed_in(viewer()), signed_in(viewer("other"))
    monkeypatch.setattr(polling, "monotonic", lambda: 0.0)
    statuses = [poll(client).status_code for _ in range(SOCKETS_PER_USER + 1)]
    assert statuses == [200] * SOCKETS_PER_USER + [429]
    assert poll(other).status_code == 200

    monkeypatch.setattr(polling, "monotonic", lambda: BROWSER_POLL_S)
    assert poll(client).status_code == 200


def test_a_database_error_gives_no_frames_instead_of_a_server_error():
    def fail(*_):
        raise OperationalError("the connection is lost")

    client = signed_in(viewer())
    with connection.execute_wrapper(fail):
        assert poll(client, "locks").json() == {"frames": []}
