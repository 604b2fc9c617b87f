"""A topic fails alone and recovers, and no failure keeps the web server from stopping."""

import signal
from contextlib import ExitStack, closing
from http.client import HTTPConnection

import pytest
from django.db import connection
from django.db.models import F

from coordination import counter
from coordination.connections.django_db import deadlines
from coordination.models import Cursor
from tests.support.dashboard import locks, users
from tests.support.dashboard.counters import record
from tests.support.dashboard.locked_tables import blocked_queries, locked
from tests.support.dashboard.project import create_project, serve
from tests.support.dashboard.transactions import Story, observe
from tests.support.dashboard.users import make_user, session_of, signed_in, viewer
from tests.support.dashboard.websocket import TopicState, tab
from tests.support.process_trees import frozen_process
from tests.support.waiting import DEADLINE_S, until

settled = users.settled

pytestmark = pytest.mark.django_db(transaction=True, databases=["default", "bank_a", "bank_b"])


@pytest.fixture
def web(settled, tmp_path):
    """Serve a project without Redis, with uvicorn's default of no time limit for a shutdown."""
    create_project(tmp_path, "dashboard")
    with serve(tmp_path, "uvicorn") as running:
        yield running
        running.kill()


@pytest.fixture
def open_socket(web):
    session = session_of(viewer())
    with ExitStack() as sockets:
        yield lambda: sockets.enter_context(tab(web, session, path="/ops/concord/ws/concord-feed"))


def wait_for_cause(client, cause):
    until(lambda: client.next("hb")["cause"] == cause)


def test_a_blocked_list_fails_alone_and_recovers(open_socket):
    record("a", 1)
    with locked("concord_counter_record"):
        blocked = open_socket()
        blocked.say(t="sub", topic="counters")
        other = open_socket()
        transactions = TopicState(other, "transactions")
        wait_for_cause(other, "")
        counter("b", using="database").add(1)
        observe(story := Story().committed())
        transactions.until(lambda state: story.gid in state.rows)
        assert "timed out" in blocked.next("err")["message"]
        wait_for_cause(blocked, "topic")
    assert [row["name"] for row in blocked.next("snap")["rows"]] == ["a"]
    wait_for_cause(blocked, "")


@pytest.mark.soak
@pytest.mark.parametrize(
    ("topic", "table"),
    [
        ("locks", "concord_lock_record"),
        ("lock:redis lock a", "concord_lock_grant"),
        ("queue:redis mails", "concord_queue_record"),
        ("overview", "concord_rollup"),
    ],
)
def test_a_loaded_topic_is_stale_while_its_query_fails(open_socket, topic, table):
    TopicState(client := open_socket(), topic)
    wait_for_cause(client, "")
    with locked(table):
        wait_for_cause(client, "topic")
    wait_for_cause(client, "")


@pytest.mark.soak
def test_a_list_is_stale_while_its_events_do_not_arrive(open_socket):
    TopicState(client := open_socket(), "transactions")
    wait_for_cause(client, "")
    with connection.cursor() as cursor, ExitStack() as repair:
        cursor.execute("ALTER TABLE concord_event_row RENAME actor TO hidden")
        repair.callback(cursor.execute, "ALTER TABLE concord_event_row RENAME hidden TO actor")
        Cursor.objects.filter(name="feed").update(seq=F("seq") + 1)
        wait_for_cause(client, "topic")
    wait_for_cause(client, "")


@pytest.mark.cases(ci=0)
def test_sigterm_stops_the_server_while_sockets_wait_for_locked_tables(web, open_socket):
    with locked("concord_counter_record"):
        open_socket().say(t="sub", topic="counters")
        until(lambda: blocked_queries("concord_counter_record"))
        with locked("django_session"):
            open_socket()
            until(lambda: blocked_queries("django_session"))
            web.process.terminate()
            web.process.wait(DEADLINE_S)
    assert "Traceback" not in web.log.read_text()


# After SIGINT, Python also waits for its threads, as it does under other servers after SIGTERM.
@pytest.mark.soak
@pytest.mark.parametrize("stop", [signal.SIGTERM, signal.SIGINT])
def test_the_server_stops_while_the_database_is_frozen(web, open_socket, servers, stop):
    TopicState(client := open_socket(), "overview")
    cookie = {"Cookie": f"sessionid={session_of(viewer('second'))}"}
    with locked("concord_lock_grant"), closing(HTTPConnection("127.0.0.1", web.port)) as browser:
        locks.save(locks.record("a"))
        browser.request("GET", "/ops/concord/locks/redis/lock/a", headers=cookie)
        until(lambda: blocked_queries("concord_lock_grant"))
        with frozen_process(servers.pid("postgresql")):
            client.say(t="sub", topic="locks")
            open_socket()
            web.process.send_signal(stop)
            web.process.wait(DEADLINE_S)
        assert browser.getresponse().status == 503


@pytest.mark.cases(ci=0)
@pytest.mark.parametrize(
    ("address", "table"),
    [
        ("/verdicts/atomicity/", "concord_verdict"),
        ("/admin/coordination/lockgrant/", "concord_lock_grant"),
    ],
)
def test_a_page_gives_up_on_a_locked_table(monkeypatch, address, table):
    client = signed_in(make_user("root", is_staff=True, is_superuser=True))
    with locked(table), monkeypatch.context() as patch:
        patch.setattr(deadlines, "STATEMENT_MS", 200)
        assert client.get(address).status_code == 503
