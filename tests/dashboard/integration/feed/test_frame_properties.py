"""Any frame from a browser is handled, or closes the socket with a documented code."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st
from websockets.exceptions import ConnectionClosed

from dashboard.feed.consumer import CLOSE_BAD_FRAME, CLOSE_BINARY, CLOSE_NOT_JSON
from tests.support.dashboard import users
from tests.support.dashboard.users import session_of, viewer
from tests.support.dashboard.websocket import tab
from tests.support.properties import json_values, seeded, texts

web, settled = users.web, users.settled

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=["default", "bank_a", "bank_b"]),
    pytest.mark.usefixtures("settled"),
    pytest.mark.cases(ci=0),
]

LISTS = st.sampled_from(["transactions", "locks", "counters", "queues"])
OBJECTS = st.tuples(
    st.sampled_from(
        [
            "transaction:",
            "cache:",
            "counter:redis ",
            "queue:redis ",
            "queue:none ",
            "lock:redis lock ",
            "lock:redis door ",
            "history:",
            "history:1h ",
            "history:1h queue ",
        ]
    ),
    texts("a", "default", "redis", "locks", "1h", "-", " ", "%", "\\", "9" * 20, max_size=4),
).map("".join)
FILTERS = texts("state:", "name:", "age:", "since:", ">", "1", "s", "*", "[", "\\", '"', " ", "-")
OBJECT_FRAMES = st.fixed_dictionaries(
    {"t": st.just("sub"), "topic": LISTS | OBJECTS}, optional={"filter": FILTERS}
) | st.fixed_dictionaries(
    {"t": st.sampled_from(["sub", "unsub", "focus", "resync", "pause"]) | json_values()},
    optional={"topic": LISTS | OBJECTS | json_values(), "filter": json_values()},
)
FRAMES = st.one_of(
    OBJECT_FRAMES.map(json.dumps),
    json_values().map(json.dumps),
    st.text(max_size=20),
    st.binary(max_size=20),
    st.sampled_from(["[" * 2_000, "9" * 5_000, '{"t":"\\ud800"}']),
)


def test_any_frame_is_handled_or_closes_the_socket_with_its_code(web):
    session = session_of(viewer())

    @seeded(100)
    @given(frame=FRAMES)
    def send(frame):
        with tab(web, session) as client:
            client.next("hello")
            try:
                client.connection.send(frame)
                client.say(t="resume")
                # Frames are handled in order, so this error shows that the socket still works.
                client.say(t="sub", topic="locks", filter="state:no_such_state")
                while "no_such_state" not in client.next("err", topic="locks")["message"]:
                    pass
                code = None
            except ConnectionClosed:
                code = client.closed()
        assert code in {None, CLOSE_BINARY, CLOSE_NOT_JSON, CLOSE_BAD_FRAME}

    send()
