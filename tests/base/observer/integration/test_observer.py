"""The observer: feed positions, records, roll-ups, and recovery from failures."""

import secrets
import threading
from pathlib import Path
from typing import Any

import pytest
from django.db import connections
from django.db.models import Max

from coordination import conf, registry
from coordination.base.observer.cursors import CursorMoved
from coordination.base.observer.event_log import ROW_SHARDS, EventLog
from coordination.base.observer.feed import Feed
from coordination.base.observer.polling_loop import PollIntervals, drain, run_loop
from coordination.base.observer.rebuild import rebuild
from coordination.base.observer.tables import Cursor, Event
from coordination.connections.redis.store import RedisStore
from coordination.transactions import operations
from coordination.transactions.observe.records import RollUp, TransactionRecord
from coordination.transactions.observe.writer import TransactionProjection
from tests.support.connections.own_redis import OwnRedis, own_redis  # noqa: F401 - a fixture
from tests.support.databases import WITH_LEDGERS
from tests.support.observing.observer_steps import committer_of, observe_once
from tests.support.observing.observing import a_feed, an_observer, move, read_feed, seqs
from tests.support.transactions import ledger
from tests.support.transactions.crashes.outages import DieAt
from tests.support.waiting import until

pytestmark = WITH_LEDGERS

QUICK = PollIntervals(busy_s=0.005, idle_s=0.01)


def sequence() -> list[int | None]:
    return list(Event.objects.order_by("seq").values_list("seq", flat=True))


def rows() -> list[dict[str, Any]]:
    return list(TransactionRecord.objects.order_by("gid").values())


def last_seq(feed: Feed) -> int:
    newest = feed.newest()[1]
    return 0 if newest is None else int(newest["seq"])


def test_transaction_produces_a_record_and_ordered_feed_entries() -> None:
    feed = a_feed()
    committed, aborted = move(), move(500)
    drain(an_observer(feed).step)
    messages = read_feed(feed)
    record = TransactionRecord.objects.get(gid=committed)

    assert sequence() == seqs(messages) == list(range(1, Event.objects.count() + 1))
    assert (record.state, record.waits_for, record.gap) == ("committed", "2 of 2 applied", False)
    assert record.branches[0]["using"] == "bank_a"
    assert TransactionRecord.objects.get(gid=aborted).waits_for == (
        "voted no: test.b.add, insufficient funds"
    )
    last = [message for message in messages if message["name"] == committed][-1]
    assert last["kind"] == "transaction.ended"
    assert last["row"]["version"] == last["version"] == record.version
    assert last["row"]["feed_seq"] == last["seq"] == record.feed_seq
    assert {message["epoch"] for message in messages} == {Cursor.objects.get(name="feed").epoch}


def test_roll_ups_count_observed_transactions() -> None:
    move()
    move(500)
    drain(an_observer(None).step)
    totals = [sum(r[name] for r in RollUp.objects.values()) for name in ("begun", "ended")]

    assert totals == [2, 2]
    assert sum(r.committed for r in RollUp.objects.all()) == 1
    assert sum(r.aborted for r in RollUp.objects.all()) == 1
    assert max(r.decide_ms_max for r in RollUp.objects.all()) > 0


def test_records_are_kept_without_a_feed() -> None:
    gid = move()
    drain(an_observer(None).step)

    assert TransactionRecord.objects.get(gid=gid).state == "committed"


def test_concurrent_observers_never_assign_a_position_twice() -> None:
    feed = a_feed()
    done = threading.Event()
    failures: list[BaseException] = []
    totals: list[int] = []

    def observe() -> None:
        observer, total = an_observer(feed), 0
        try:
            while not done.is_set():
                try:
                    total += observer.step()
                except CursorMoved:
                    continue
            observer.maintain()
        except BaseException as error:  # noqa: BLE001
            failures.append(error)
        totals.append(total)
        connections.close_all()

    threads = [threading.Thread(target=observe) for _ in range(3)]
    for thread in threads:
        thread.start()
    gids = {move() for _ in range(15)}
    drain(an_observer(feed).step)
    done.set()
    for thread in threads:
        thread.join()
    count = Event.objects.count()

    assert not failures
    assert sum(totals) <= count
    assert sequence() == list(range(1, count + 1))
    assert seqs(read_feed(feed)) == list(range(1, count + 1))
    assert {row["state"] for row in rows()} == {"committed"}
    assert {row["gid"] for row in rows()} == gids
    assert sum(r.ended for r in RollUp.objects.all()) == 15


def test_batch_is_rolled_back_if_the_cursor_moved() -> None:
    move()
    page = EventLog("default").pending(range(ROW_SHARDS))
    drain(an_observer(None).step)
    before = (Cursor.objects.values().get(name="feed"), sequence())
    move()
    fresh = EventLog("default").pending(range(ROW_SHARDS)).events

    with pytest.raises(CursorMoved):
        committer_of().commit(fresh, {}, page.position, page.claim())
    assert len(page.events) == before[0]["seq"]
    assert before[0] == Cursor.objects.values().get(name="feed")
    assert Event.objects.filter(seq=None).count() == len(fresh)


def test_an_observer_killed_between_commit_and_append_loses_nothing(
    die_at: DieAt, tmp_path: Path, settings: Any
) -> None:
    # Other tests may have added a ZooKeeper, with more events than one step of the observer takes.
    stores = {alias: settings.COORDINATION["STORES"][alias] for alias in ("redis", "database")}
    settings.COORDINATION = settings.COORDINATION | {"STORES": stores}
    mailbox = conf.current().transactions.mailbox
    assert mailbox is not None
    store, node = registry.redis_store(mailbox), conf.current().node
    # The observer would also process other tests' lock, counter and queue events.
    store.call("FLUSHDB")
    feed = Feed(store, node)
    move()
    drain(an_observer(feed).step)
    whole = last_seq(feed)
    gid = move()
    die_at("observe.append.before", observe_once)
    committed = Cursor.objects.get(name="feed").seq

    assert (tmp_path / "observe.append.before.fired").exists()
    assert last_seq(feed) == whole < committed == Event.objects.count()

    an_observer(feed).maintain()
    messages = read_feed(feed)
    assert seqs(messages) == list(range(1, committed + 1))
    assert len({message["epoch"] for message in messages}) == 1
    # Events that other tests left in ZooKeeper may have been imported too.
    assert gid in {message["row"]["gid"] for message in messages if message["row"]}


def test_a_flushed_feed_begins_a_new_epoch() -> None:
    feed, mailbox = a_feed(), conf.current().transactions.mailbox
    assert mailbox is not None
    observer = an_observer(feed)
    move()
    drain(observer.step)
    (old_epoch, _), last = feed.newest(), last_seq(feed)
    registry.redis_store(mailbox).call("DEL", feed.stream, feed.epoch)
    observer.maintain()
    epoch, _ = feed.newest()

    assert last == last_seq(feed)
    assert epoch not in (None, old_epoch)
    assert {message["epoch"] for message in read_feed(feed)} == {epoch}
    move()
    drain(observer.step)
    assert seqs(read_feed(feed, after=last))[0] == last + 1


def test_a_database_behind_its_feed_begins_a_new_epoch() -> None:
    """Simulate a restore from an older backup, which reassigns feed positions."""
    feed = a_feed()
    move()
    drain(an_observer(feed).step)
    old_epoch, _ = feed.newest()
    TransactionRecord.objects.all().delete()
    Cursor.objects.filter(name="feed").update(seq=0)
    Event.objects.all().delete()
    move()
    drain(an_observer(feed).step)
    epoch, _ = feed.newest()

    assert epoch != old_epoch
    assert last_seq(feed) == Cursor.objects.get(name="feed").seq


def test_records_update_during_a_redis_outage_and_the_feed_is_repaired(
    own_redis: OwnRedis,  # noqa: F811
) -> None:
    feed = Feed(RedisStore("own", own_redis.url), "test")
    stop = threading.Event()
    observer = an_observer(feed)
    loop = threading.Thread(
        target=run_loop,
        args=("observer", observer.step),
        kwargs={
            "intervals": QUICK,
            "stop": stop,
            "periodic": observer.maintain,
            "periodic_every_s": 0.05,
        },
    )
    loop.start()
    try:
        move()
        first = read_feed(feed, block_ms=10_000)
        own_redis.kill()
        during = move()
        recorded = await_record(during)
        own_redis.start()
        reader = Feed(RedisStore("again", own_redis.url), "test")
        messages = read_feed(reader, block_ms=20_000)
    finally:
        stop.set()
        loop.join()

    assert first[0]["seq"] == 1
    assert recorded == "committed"
    assert messages[0]["epoch"] != first[0]["epoch"]
    assert during in {message["name"] for message in messages}


def await_record(gid: str) -> str:
    """Wait until the record shows its transaction as completed, and return its state."""
    ended = TransactionRecord.objects.filter(gid=gid, ended_at__isnull=False)
    return until(ended.first, f"{gid} is recorded").state


def test_the_loop_survives_the_loss_of_its_database_connection() -> None:
    stop = threading.Event()
    observer = an_observer(None)
    loop = threading.Thread(
        target=run_loop, args=("observer", observer.step), kwargs={"intervals": QUICK, "stop": stop}
    )
    loop.start()
    try:
        assert await_record(move()) == "committed"
        ledger.execute(
            "default",
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity"
            " WHERE datname = current_database() AND pid <> pg_backend_pid()"
            " AND backend_type = 'client backend'",
        )
        assert await_record(move()) == "committed"
    finally:
        stop.set()
        loop.join()


def test_missing_event_is_awaited_then_skipped_then_applied_late() -> None:
    gid = move()
    missing = Event.objects.get(name=gid, version=3)
    missing.delete()
    observer = an_observer(None)
    drain(observer.step)

    record = TransactionRecord.objects.get(gid=gid)
    assert (record.version, record.gap) == (2, False)
    other = move()
    drain(observer.step)
    assert TransactionRecord.objects.get(gid=other).state == "committed"

    ledger.execute(
        "default", "UPDATE concord_event SET at = at - interval '61 s' WHERE seq IS NULL"
    )
    drain(observer.step)
    record = TransactionRecord.objects.get(gid=gid)
    assert (record.state, record.gap) == ("committed", True)

    missing.save(force_insert=True)
    drain(observer.step)
    record = TransactionRecord.objects.get(gid=gid)
    assert (record.state, record.gap) == ("committed", False)
    assert record.feed_seq == Event.objects.aggregate(last=Max("seq"))["last"]


def test_records_rebuilt_from_events_are_the_same() -> None:
    for cents in (10, 500, 20):
        move(cents)
    operations_gid = move()
    operations.store().append_event(
        operations_gid,
        "transaction.resolved",
        data={"action": "acknowledge", "reason": "seen by hand", "actor": "m.keller"},
        by="m.keller",
    )
    drain(an_observer(None).step)
    before = rows(), list(RollUp.objects.order_by("bucket").values())
    TransactionRecord.objects.filter(gid=operations_gid).update(waits_for="nonsense")
    folded = rebuild(EventLog("default"), [TransactionProjection()])

    assert folded == Event.objects.count()
    assert before == (rows(), list(RollUp.objects.order_by("bucket").values()))


def test_old_roll_ups_are_pruned() -> None:
    move()
    drain(an_observer(None).step)
    RollUp.objects.create(bucket="2020-01-01T00:00:00Z", begun=1)
    from coordination.connections.django_db import database

    database.run("default", *TransactionProjection().prune())

    assert RollUp.objects.filter(begun__gt=0).count() == 1


def test_a_large_payload_is_left_out_of_the_feed() -> None:
    feed = a_feed()
    gid = move()
    begun = Event.objects.get(name=gid, kind="transaction.begun")
    begun.data["branches"][0]["args"] = {"text": secrets.token_hex(8_000)}
    begun.save()
    drain(an_observer(feed).step)
    first = read_feed(feed)[0]

    assert first["data"].keys() == {"omitted_bytes"}
    assert first["row"]["gid"] == gid
