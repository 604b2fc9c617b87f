"""The frames that the feed sends, their order, and recovery after a lost stream."""

import os
import signal
import socket as sockets
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from config.servers import Servers
from coordination import conf, registry
from coordination.base.observer.cursors import FEED_CURSOR
from coordination.base.observer.feed import epoch_key, stream_key
from coordination.models import Cursor
from dashboard.limits import PAGE_ROWS
from tests.support.dashboard import users
from tests.support.dashboard.transactions import Story, applying, in_doubt, many, observe
from tests.support.dashboard.users import Web, session_of, viewer
from tests.support.dashboard.websocket import TopicState, tab
from tests.support.dashboard.workers import forget_workers, tell

web, settled = users.web, users.settled

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=["default", "bank_a", "bank_b"]),
    pytest.mark.usefixtures("settled"),
    pytest.mark.cases(ci=0),
]


@pytest.fixture
def session(transactional_db: None) -> str:
    return session_of(viewer())


@pytest.fixture
def redis_pid(servers: Servers) -> Iterator[int]:
    """Yield the pid of the tests' Redis, and resume the process afterwards."""
    pid = servers.pid("redis")
    yield pid
    os.kill(pid, signal.SIGCONT)


def test_a_list_starts_with_a_snapshot_and_goes_on_with_deltas(web: Web, session: str) -> None:
    first, second = Story().committed(), Story()
    observe(first)
    with tab(web, session) as client:
        table = TopicState(client, "transactions", filter="")
        assert set(table.rows) == {first.gid}

        observe(second)
        table.until(lambda t: second.gid in t.rows)
        assert table.rows[second.gid]["state"] == "voting"
        assert table.rows[second.gid]["marks"] == "bb||--"

        observe(second.committed())
        table.until(lambda t: t.rows[second.gid]["state"] == "committed")
        assert table.rows[second.gid]["marks"] == "yy|c|cc"


def test_rows_enter_and_leave_a_filtered_list(web: Web, session: str) -> None:
    open_one, other = Story(name="bank.balance"), Story(name="shop.order")
    with tab(web, session) as client:
        table = TopicState(client, "transactions", filter="name:bank.* -state:committed,aborted")
        observe(open_one, other)
        table.until(lambda t: set(t.rows) == {open_one.gid})

        observe(open_one.committed())
        table.until(lambda t: not t.rows)


def test_a_prepared_transaction_becomes_in_doubt_without_an_event(web: Web, session: str) -> None:
    with tab(web, session) as client:
        table = TopicState(client, "transactions", filter="state:in_doubt")
        story = Story(ago_s=0).voted(1, after_ms=0)
        observe(story)
        table.until(lambda t: story.gid in t.rows, within_s=20)

        observe(story.voted(2).decided("committed"))
        table.until(lambda t: story.gid not in t.rows)


def test_after_any_churn_a_list_equals_a_fresh_snapshot(web: Web, session: str) -> None:
    observe(*many(PAGE_ROWS + 20))
    unfinished = [Story(ago_s=5) for _ in range(30)]
    with tab(web, session) as client, tab(web, session) as fresh:
        table = TopicState(client, "transactions", filter="outcome:none,committed")
        observe(*unfinished)
        observe(*(story.committed() for story in unfinished[:20]))
        observe(*(story.refused() for story in unfinished[20:]), *many(10, ago_s=2))
        last = Story(ago_s=0)
        observe(last)
        table.until(lambda t: last.gid in t.rows)
        while True:
            try:
                table.step(within_s=2)
            except TimeoutError:
                break
        compared = TopicState(fresh, "transactions", filter="outcome:none,committed")

        assert table.rows == compared.rows
        assert len(table.rows) == PAGE_ROWS


def test_each_transaction_event_is_sent_exactly_once(web: Web, session: str) -> None:
    story = in_doubt()
    observe(story)
    with tab(web, session) as client:
        topic = f"transaction:{story.gid}"
        client.say(t="sub", topic=topic)
        snapshot = client.next("snap", topic=topic)
        observe(story.voted(2))
        observe(story.decided("committed").finished(1, "committed").finished(2, "committed"))
        observe(story.ended("committed"))
        versions = [event["v"] for event in snapshot["ev"]]
        while versions[-1] < 7:
            versions += [event["v"] for event in client.next("d", topic=topic)["ev"]]

        assert versions == [1, 2, 3, 4, 5, 6, 7]
        assert snapshot["rows"][0]["waits"]
        assert snapshot["ev"][0]["data"]["branches"][0]["args"] == {"account": 7, "cents": 1_250}


def test_the_overview_topic_sends_statistics(web: Web, session: str) -> None:
    observe(in_doubt(), applying())
    with tab(web, session) as client:
        overview = TopicState(client, "overview")
        overview.until(lambda state: state.agg)
        board = overview.agg

    assert board["doubt"]["count"] == 1
    assert len(board["rates"]) == 60
    assert {panel["key"] for panel in board["panels"]} >= {"bank-total"}


def test_the_workers_topic_is_resent_when_a_worker_goes_silent(web: Web, session: str) -> None:
    observe()
    tell("prepare@a", "bank.prepare")
    with tab(web, session) as client:
        state = TopicState(client, "workers")
        # If Redis responds slowly, the status is briefly unknown and is then read again.
        state.until(lambda state: [row["state"] for row in state.agg["rows"]] == ["idle"])
        tell("prepare@a", "bank.prepare", ago_s=60)
        state.until(lambda state: state.agg["rows"][0]["state"] == "silent")
        assert state.agg["queues"][0]["state"] == "deserted"
        forget_workers()


def lose_the_stream() -> None:
    mailbox = conf.current().transactions.mailbox
    assert mailbox is not None
    node = conf.current().node
    registry.redis_store(mailbox).call("DEL", stream_key(node), epoch_key(node))


def test_deltas_stay_consecutive_around_a_heartbeat(web: Web, session: str) -> None:
    with tab(web, session) as client:
        table = TopicState(client, "transactions", filter="")
        observe(first := Story().committed())
        while not any(first.gid in str(frame) for frame in client.frames):
            client.next("hb")
        observe(second := Story().committed())
        table.until(lambda t: second.gid in t.rows)

        assert table.rows.keys() == {first.gid, second.gid}


def test_a_lost_stream_starts_a_new_epoch_and_resyncs_sockets(web: Web, session: str) -> None:
    first = Story().committed()
    observe(first)
    with tab(web, session) as client:
        table = TopicState(client, "transactions", filter="")
        epoch = client.frames[-1]["epoch"]
        lose_the_stream()
        second = Story().committed()
        observe(second)
        table.until(lambda t: second.gid in t.rows, within_s=20)
        table.client.say(t="resync", topic="transactions")
        again = table.step("snap")

        assert again["epoch"] != epoch
        assert {again["rows"][i]["gid"] for i in range(2)} == {first.gid, second.gid}


def test_stream_that_is_ahead_of_a_restored_database_is_ignored(web: Web, session: str) -> None:
    story = Story().committed()
    observe(story)
    Cursor.objects.filter(name=FEED_CURSOR).update(seq=0, epoch="restored")
    with tab(web, session) as client:
        table = TopicState(client, "transactions", filter="")
        client.next("hb")
        client.next("hb")

        assert set(table.rows) == {story.gid}
        assert [frame for frame in client.frames if frame["t"] == "resync"] == []


def test_without_redis_the_list_is_updated_from_the_database(
    web: Web,
    session: str,
    redis_pid: int,
) -> None:
    with tab(web, session) as client:
        table = TopicState(client, "transactions", filter="")
        os.kill(redis_pid, signal.SIGSTOP)
        story = Story().committed()
        observe(story)
        table.until(lambda t: story.gid in t.rows, within_s=20)
        os.kill(redis_pid, signal.SIGCONT)
        later = Story().committed()
        observe(later)
        table.until(lambda t: later.gid in t.rows, within_s=20)


def test_a_reader_that_never_reads_is_closed_and_others_are_not_slowed(
    web: Web,
    session: str,
) -> None:
    with ExitStack() as cleanup:
        slow_client = sockets.create_connection(("127.0.0.1", web.port))
        cleanup.callback(slow_client.close)
        slow_client.setsockopt(sockets.SOL_SOCKET, sockets.SO_RCVBUF, 4_096)
        client = cleanup.enter_context(tab(web, session))
        table = TopicState(client, "transactions", filter="")
        _shake_hands(slow_client, web, session)
        story = Story()
        for _ in range(20):
            observe(*many(40, ago_s=1))
        observe(story)
        table.until(lambda t: story.gid in t.rows)


def _shake_hands(slow_client: sockets.socket, web: Web, session: str) -> None:
    """Open a WebSocket, subscribe, and never read again."""
    slow_client.sendall(
        (
            "GET /ws/feed HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: Upgrade\r\n"
            "Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\n"
            f"Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nOrigin: {web.origin}\r\n"
            f"Cookie: sessionid={session}\r\n\r\n"
        ).encode()
    )
    assert slow_client.recv(12) == b"HTTP/1.1 101"
    payload = b'{"t":"sub","topic":"transactions","filter":""}'
    slow_client.sendall(bytes([0x81, 0x80 | len(payload)]) + b"\0\0\0\0" + payload)
