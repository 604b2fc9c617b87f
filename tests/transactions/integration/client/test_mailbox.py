"""The mailbox delivers decisions quickly, and polling covers lost or late notifications."""

import asyncio
import json
import os
import threading
import time
from collections.abc import Iterator

import pytest
from pytest_django import Settings

from config.servers.ports import free_port
from coordination.connections.redis.store import RedisStore
from coordination.transactions.core.types import Outcome
from coordination.transactions.messaging import outcome_mailbox as mailboxes
from coordination.transactions.messaging.outcome_mailbox import Decision, Mailbox, process_mailbox
from tests.support.connections.own_redis import OwnRedis
from tests.support.deadlines import GENEROUS_S, within
from tests.support.runtime.forked_child import fork, succeeded

GID = "bank-00000000-0000000000000000"
COMMITTED = Decision(outcome=Outcome.COMMITTED)
LONG_POLL_MS = 30_000


class Row:
    """A fake transaction row for the poll callback."""

    def __init__(self, decision: Decision | None = None) -> None:
        self.decision = decision
        self.reads = 0

    def read(self) -> Decision | None:
        self.reads += 1
        return self.decision


@pytest.fixture
def store(own_redis: OwnRedis) -> Iterator[RedisStore]:
    store = RedisStore("redis", own_redis.url, options={"deadline_ms": GENEROUS_S * 1000})
    yield store
    store.close()


@pytest.fixture
def decider(store: RedisStore) -> Mailbox:
    """Provide the mailbox of another process, which makes the decision."""
    return Mailbox(store, node="shop")


def _tell(mailbox: Mailbox, to: str, gid: str, outcome: Outcome, reason: str = "") -> None:
    mailbox.deliver([(to, gid, Decision(outcome=outcome, reason=reason))])


def _soon(seconds: float = 10) -> float:
    return time.monotonic() + seconds


def test_a_decision_reaches_a_waiter_in_another_process_without_reading_the_row(
    store: RedisStore, decider: Mailbox
) -> None:
    waiter, row = Mailbox(store, node="bank", poll_ms=LONG_POLL_MS), Row()

    with waiter.subscribe(GID) as expectation:
        _tell(decider, waiter.address, GID, Outcome.ABORTED, "insufficient funds")
        found = expectation.wait(until=_soon(), poll=row.read)

    assert found == Decision(outcome=Outcome.ABORTED, reason="insufficient funds")
    assert row.reads == 0


def test_async_waiter_gets_a_decision_without_reading_the_row(
    store: RedisStore, decider: Mailbox
) -> None:
    waiter, row = Mailbox(store, node="bank", poll_ms=LONG_POLL_MS), Row()

    async def read() -> Decision | None:
        return row.read()

    async def waited(*, before: bool) -> Decision | None:
        with waiter.subscribe(GID) as expectation:
            if before:
                _tell(waiter, waiter.address, GID, Outcome.COMMITTED)
                return await expectation.await_decision(until=_soon(), poll=read)
            heard = asyncio.create_task(expectation.await_decision(until=_soon(), poll=read))
            await asyncio.sleep(0)
            _tell(decider, waiter.address, GID, Outcome.COMMITTED)
            return await heard

    assert asyncio.run(waited(before=True)) == COMMITTED
    assert asyncio.run(waited(before=False)) == COMMITTED
    assert row.reads == 0


def test_decision_made_before_the_wait_is_read_from_the_row(store: RedisStore) -> None:
    waiter = Mailbox(store, node="bank", poll_ms=LONG_POLL_MS)

    assert waiter.wait(GID, until=_soon(), poll=Row(COMMITTED).read) == COMMITTED


def test_a_decision_made_in_the_same_process_needs_no_redis() -> None:
    waiter = Mailbox(RedisStore("redis", f"redis://127.0.0.1:{free_port()}/0"), node="bank")

    with waiter.subscribe(GID) as expectation:
        _tell(waiter, waiter.address, GID, Outcome.COMMITTED)
        found = expectation.wait(until=_soon(), poll=Row().read)

    assert found == COMMITTED


@pytest.mark.alone
def test_undelivered_decision_is_soon_read_from_the_row(store: RedisStore) -> None:
    """This happens when another process runs the transaction inline under the same key."""
    waiter, row = Mailbox(store, node="bank", poll_ms=LONG_POLL_MS), Row()
    threading.Timer(0.1, lambda: setattr(row, "decision", COMMITTED)).start()
    with within(0.5):
        assert waiter.wait(GID, until=_soon(), poll=row.read) == COMMITTED


@pytest.mark.alone
def test_wait_times_out_after_a_final_poll(store: RedisStore) -> None:
    waiter, row = Mailbox(store, node="bank", poll_ms=LONG_POLL_MS), Row()
    started = time.monotonic()

    with within(0.3):
        assert waiter.wait(GID, until=_soon(0.3), poll=row.read) is None
    assert time.monotonic() - started > 0.25
    assert 2 <= row.reads < 8


def test_without_a_store_waiters_read_the_row() -> None:
    waiter, row = Mailbox(None, node="bank"), Row()
    threading.Timer(0.1, lambda: setattr(row, "decision", COMMITTED)).start()

    assert waiter.address == ""
    assert waiter.wait(GID, until=_soon(), poll=row.read) == COMMITTED


def test_only_the_waiters_of_that_transaction_are_notified(
    store: RedisStore, decider: Mailbox
) -> None:
    waiter = Mailbox(store, node="bank", poll_ms=LONG_POLL_MS)
    heard: list[Decision | None] = []
    ready = threading.Barrier(4)

    def work() -> None:
        with waiter.subscribe(GID) as expectation:
            ready.wait()
            heard.append(expectation.wait(until=_soon(), poll=Row().read))

    threads = [threading.Thread(target=work) for _ in range(3)]
    for thread in threads:
        thread.start()
    with waiter.subscribe("bank-00000000-1111111111111111") as other:
        ready.wait()
        _tell(decider, waiter.address, GID, Outcome.COMMITTED)
        for thread in threads:
            thread.join()

        assert other.wait(until=_soon(0.05), poll=Row().read) is None
    assert heard == [COMMITTED] * 3


@pytest.mark.alone
def test_redis_outage_blocks_neither_the_waiter_nor_the_deciding_process(
    store: RedisStore, decider: Mailbox, own_redis: OwnRedis, caplog: pytest.LogCaptureFixture
) -> None:
    waiter, row = Mailbox(store, node="bank", poll_ms=200), Row()
    store.deadline_ms = 300
    own_redis.freeze()
    with within(0.4, slack_s=0):
        _tell(decider, waiter.address, GID, Outcome.COMMITTED)
    with within(0.1, slack_s=0):
        for _ in range(100):
            _tell(decider, waiter.address, GID, Outcome.COMMITTED)
    row.decision = COMMITTED

    assert waiter.wait(GID, until=_soon(), poll=row.read) == COMMITTED
    assert "waiters will poll" in caplog.text


def test_mailbox_recovers_when_redis_is_back(
    store: RedisStore, decider: Mailbox, own_redis: OwnRedis
) -> None:
    waiter = Mailbox(store, node="bank", poll_ms=LONG_POLL_MS)
    own_redis.kill()
    with waiter.subscribe(GID) as expectation:
        assert expectation.wait(until=_soon(0.2), poll=Row().read) is None
        own_redis.start()
        _tell(decider, waiter.address, GID, Outcome.COMMITTED)

        assert expectation.wait(until=_soon(), poll=Row().read) == COMMITTED


def test_malformed_messages_do_not_stop_the_reader(store: RedisStore, decider: Mailbox) -> None:
    waiter = Mailbox(store, node="bank", poll_ms=LONG_POLL_MS)
    nonsense = ["", "{", "[]", json.dumps({"gid": GID, "outcome": "maybe", "reason": ""})]
    store.call("RPUSH", waiter.address, *nonsense)

    with waiter.subscribe(GID) as expectation:
        _tell(decider, waiter.address, GID, Outcome.COMMITTED)

        assert expectation.wait(until=_soon(), poll=Row().read) == COMMITTED


def test_undelivered_messages_expire(store: RedisStore, decider: Mailbox) -> None:
    _tell(decider, "concord:{bank}:mailbox:gone", GID, Outcome.COMMITTED)

    assert 0 < store.call("PTTL", "concord:{bank}:mailbox:gone") <= mailboxes.MESSAGE_TTL_MS


def test_a_forked_child_has_a_mailbox_of_its_own_that_works(
    store: RedisStore, decider: Mailbox
) -> None:
    waiter = Mailbox(store, node="bank", poll_ms=LONG_POLL_MS)
    before = waiter.address
    receive, send = os.pipe()

    def child() -> bool:
        with waiter.subscribe(GID) as expectation:
            os.write(send, waiter.address.encode())
            return expectation.wait(until=_soon(), poll=Row().read) == COMMITTED

    with waiter.subscribe(GID) as expectation:
        pid = fork(child)
        childs = os.read(receive, 200).decode()
        _tell(decider, childs, GID, Outcome.COMMITTED)

        assert succeeded(pid)
        assert waiter.address == before != childs
        _tell(decider, before, GID, Outcome.ABORTED)
        found = expectation.wait(until=_soon(), poll=Row().read)
    os.close(receive)
    os.close(send)
    assert found == Decision(outcome=Outcome.ABORTED)


def test_reader_thread_stops_when_idle_and_restarts(
    store: RedisStore, decider: Mailbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mailboxes, "BLOCK_MS", 50)
    waiter = Mailbox(store, node="bank", poll_ms=LONG_POLL_MS)
    with waiter.subscribe(GID):
        reader = waiter._reader.current
    assert reader is not None
    reader.join(timeout=20)
    assert not reader.is_alive()

    with waiter.subscribe(GID) as expectation:
        _tell(decider, waiter.address, GID, Outcome.COMMITTED)

        assert expectation.wait(until=_soon(), poll=Row().read) == COMMITTED


def test_one_thread_serves_all_waiters(store: RedisStore, decider: Mailbox) -> None:
    waiter = Mailbox(store, node="bank", poll_ms=LONG_POLL_MS)
    gids = [f"bank-00000000-{n:016x}" for n in range(50)]
    results: dict[str, Decision | None] = {}
    ready = threading.Barrier(51)

    def work(gid: str) -> None:
        with waiter.subscribe(gid) as expectation:
            ready.wait()
            results[gid] = expectation.wait(until=_soon(), poll=Row().read)

    before = set(threading.enumerate())
    threads = [threading.Thread(target=work, args=(gid,)) for gid in gids]
    for thread in threads:
        thread.start()
    ready.wait()
    assert len(set(threading.enumerate()) - before) == 51
    for gid in reversed(gids):
        _tell(decider, waiter.address, gid, Outcome.COMMITTED, gid)
    for thread in threads:
        thread.join()

    assert results == {gid: Decision(outcome=Outcome.COMMITTED, reason=gid) for gid in gids}


def test_the_process_mailbox_follows_the_settings(settings: Settings) -> None:
    assert process_mailbox() is process_mailbox()
    before = process_mailbox()
    assert before.address.startswith("concord:{bank}:mailbox:")

    settings.COORDINATION = {"NODE": "other"}

    assert process_mailbox().address == ""
