"""Authorization, limits and frame validation of the WebSocket."""

import json
import time
from collections.abc import Iterator

import pytest
from django.contrib.auth.models import User
from django.contrib.sessions.models import Session
from websockets.exceptions import InvalidStatus

from coordination.models import Cursor
from dashboard.limits import FRAMES_PER_SECOND, SOCKETS_PER_USER
from tests.support.dashboard import users
from tests.support.dashboard.users import Web, make_user, session_of, viewer
from tests.support.dashboard.websocket import tab
from tests.support.deadlines import within
from tests.support.waiting import until

web, settled = users.web, users.settled

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=["default", "bank_a", "bank_b"]),
    pytest.mark.usefixtures("settled"),
]

NOTICED_S = 1.0
"""A revoked session closes its socket within this time, plus the test's round trips."""


@pytest.fixture(autouse=True)
def _quiet_log(web: Web) -> Iterator[None]:
    """Fail a test that makes the web process log a traceback."""
    before = web.log.stat().st_size
    yield
    said = web.log.read_bytes()[before:].decode()
    assert "Traceback" not in said, said


@pytest.mark.cases(ci=0)
@pytest.mark.parametrize(
    "origin",
    ["http://127.0.0.1", "https://127.0.0.1:{port}", "http://localhost.evil:{port}", "null"],
)
def test_a_socket_from_another_origin_is_refused_port_and_scheme_included(
    web: Web,
    origin: str,
) -> None:
    session = session_of(viewer())
    with (
        pytest.raises(InvalidStatus) as refused,
        tab(web, session, origin=origin.format(port=web.port)),
    ):
        pass

    assert refused.value.response.status_code == 403


def test_an_anonymous_socket_is_closed_with_4401(web: Web) -> None:
    with tab(web) as stranger:
        assert stranger.closed() == 4401


@pytest.mark.cases(ci=0)
def test_a_user_without_the_permission_is_closed_with_4403(web: Web) -> None:
    with tab(web, session_of(make_user("nobody"))) as nobody:
        assert nobody.closed() == 4403


@pytest.mark.parametrize("path", ["/ws/nowhere", "/", "/ws/feed/more"])
def test_an_unknown_path_is_closed_with_4404(web: Web, path: str) -> None:
    with tab(web, session_of(viewer()), path=path) as lost:
        assert lost.closed() == 4404


def log_out(user: User) -> None:
    Session.objects.all().delete()


def change_password(user: User) -> None:
    user.set_password("another-9")
    user.save()


def deactivate(user: User) -> None:
    user.is_active = False
    user.save()


def lose_permission(user: User) -> None:
    user.user_permissions.clear()


@pytest.mark.cases(ci=0)
@pytest.mark.alone
@pytest.mark.parametrize(
    ("lose", "code"),
    [(log_out, 4401), (change_password, 4401), (deactivate, 4401), (lose_permission, 4403)],
)
def test_a_revoked_session_closes_its_sockets_within_a_second(
    web: Web,
    lose,
    code: int,
) -> None:
    user = viewer()
    with tab(web, session_of(user)) as mine:
        mine.next("hello")
        mine.next("hb")
        lose(user)
        # Hashing a password takes a while by itself.
        with within(NOTICED_S):
            assert mine.closed() == code


@pytest.mark.cases(ci=0)
@pytest.mark.parametrize(
    ("frame", "codes"),
    [
        (b"\x00\x01", {1003}),
        ("{not json", {1007}),
        ("[" * 20_000, {1007}),
        ("[1, 2]", {4400}),
        ('{"t": "shout"}', {4400}),
        ('{"t": "sub"}', {4400}),
        ('{"t": "sub", "topic": 7}', {4400}),
        ('{"t": "sub", "topic": "transaction:../../etc"}', {4400}),
        ('{"t": "sub", "topic": "transactions", "filter": {"$gt": ""}}', {4400}),
        (json.dumps({"t": "sub", "topic": "transactions", "filter": "x" * 70_000}), {1009, 4400}),
    ],
    ids=["binary", "no-json", "deep", "list", "verb", "no-topic", "number", "path", "dict", "big"],
)
def test_an_invalid_frame_closes_the_socket_with_its_code(
    web: Web,
    frame: bytes | str,
    codes: set[int],
) -> None:
    with tab(web, session_of(viewer())) as mine:
        mine.next("hello")
        mine.connection.send(frame)

        assert mine.closed() in codes


def test_too_many_frames_close_with_4429(web: Web) -> None:
    with tab(web, session_of(viewer())) as mine:
        mine.next("hello")
        for _ in range(FRAMES_PER_SECOND + 5):
            mine.say(t="focus", topic="overview")

        assert mine.closed() == 4429


@pytest.mark.cases(ci=0)
def test_a_user_has_ten_sockets_and_the_next_is_closed(web: Web) -> None:
    from contextlib import ExitStack

    session = session_of(viewer())
    with ExitStack() as open_tabs:
        for _ in range(SOCKETS_PER_USER):
            open_tabs.enter_context(tab(web, session)).next("hello")
        one_more = open_tabs.enter_context(tab(web, session))

        assert one_more.closed() == 4429


@pytest.mark.cases(ci=0)
@pytest.mark.parametrize("text", ["state:votng", 'name:"x', "age:old", "\x00", "\ud800x"])
def test_an_invalid_filter_gives_an_error_frame_and_keeps_the_socket(
    web: Web,
    text: str,
) -> None:
    with tab(web, session_of(viewer())) as mine:
        mine.next("hello")
        mine.connection.send(json.dumps({"t": "sub", "topic": "transactions", "filter": text}))
        response = mine.next("err")
        mine.say(t="sub", topic="transactions", filter="")

        assert response["topic"] == "transactions"
        assert response["message"]
        assert mine.next("snap")["rows"] == []


def test_the_hello_frame_lists_the_users_permissions(web: Web) -> None:
    with tab(web, session_of(viewer())) as mine:
        hello = mine.next("hello")

    assert hello["perms"] == dict.fromkeys(("resolve", "retry", "ask", "force", "bulk"), False)
    assert hello["server_time"] == pytest.approx(time.time() * 1000, abs=60_000)


@pytest.mark.cases(ci=0)
def test_an_open_socket_is_announced_to_the_observer(web):
    with tab(web, session_of(viewer())):
        until(Cursor.objects.filter(name="viewer").exists)
