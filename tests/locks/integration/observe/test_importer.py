"""Lock events from Redis are imported exactly once, despite failures."""

from __future__ import annotations

import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from coordination import lock
from coordination.base.observer.polling_loop import PollIntervals, drain, run_loop
from coordination.base.observer.tables import Cursor, Event
from coordination.locks.core.types import Resource, ResourceKind
from coordination.locks.observe.importer import LockImporter
from coordination.locks.observe.records import LockGrant, LockRecord
from coordination.locks.stores.backends import event_sources
from tests.support.connections.own_redis import OwnRedis, unresponsive
from tests.support.locks.observers import (
    an_importer,
    an_observer,
    kinds,
    observe,
    record,
    use,
)
from tests.support.locks.store_requests import held
from tests.support.observing.observer_steps import observe_once, stepping
from tests.support.transactions.crashes.outages import DieAt
from tests.support.waiting import pass_time, until

pytestmark = pytest.mark.django_db(transaction=True)


def stream_of(own: OwnRedis, name: str) -> str:
    """Return the key of the stream that holds a lock's events."""
    shard = event_sources()[0].shard_of(Resource(ResourceKind.LOCK, name))
    return f"concord:{{lock-{shard}}}:events"


def positions() -> list[tuple[int, int]]:
    """Return the shard and position of each imported event, in import order."""
    source = event_sources()[0]
    return [
        (source.shard_of(Resource(ResourceKind.LOCK, name.split(" ", 2)[2])), data["position"])
        for name, data in Event.objects.filter(object="lock")
        .exclude(kind="lock.resynced")
        .order_by("id")
        .values_list("name", "data")
    ]


def recorded(own: OwnRedis) -> list[tuple[int, int]]:
    """Return the shard and position of each event in Redis."""
    return sorted(
        (shard, int(id_.split("-")[0]))
        for shard in range(16)
        for id_, _ in own.client().xrange(f"concord:{{lock-{shard}}}:events")
    )


def test_two_thousand_events_are_imported_and_applied_once(own: OwnRedis) -> None:
    with ThreadPoolExecutor(4) as threads:
        list(threads.map(lambda number: use(f"n{number}", 50, wait=30), range(20)))
    observe()

    assert Event.objects.filter(object="lock").count() == 2_000
    assert Counter(records_ends()) == {"released": 20}
    assert released_grants() == 1_000
    assert sorted(positions()) == recorded(own)
    assert all(len(kinds(f"n{number}")) == 100 for number in range(20))
    assert not LockRecord.objects.filter(gap=True).exists()


def test_long_history_is_imported_in_bounded_steps(
    own: OwnRedis, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(LockImporter, "batch_size", 10)
    use("a", 10)
    importer = an_importer()

    assert (importer.step(), importer.is_behind()) == (11, True)
    assert (importer.step(), importer.is_behind()) == (9, False)
    assert Event.objects.count() == 20


def released_grants() -> int:
    return sum(1 + row.omitted for row in LockGrant.objects.filter(ended="released"))


def records_ends() -> list[str]:
    return list(LockRecord.objects.values_list("last_end", flat=True))


def test_concurrent_importers_copy_each_event_once(own: OwnRedis) -> None:
    with stepping(an_importer, an_observer):
        with ThreadPoolExecutor(2) as users:
            list(users.map(lambda number: use(f"n{number % 7}", 20, wait=30), range(14)))
        observe()
    found = positions()

    assert sorted(found) == sorted(set(found))
    assert sorted(found) == recorded(own)
    assert released_grants() == 280
    assert not LockRecord.objects.filter(gap=True).exists()


@pytest.mark.parametrize("point", ["import.commit.before", "import.commit.after"])
def test_an_importer_that_was_killed_copies_nothing_twice(
    own: OwnRedis, die_at: DieAt, point: str
) -> None:
    use("a", 3)
    die_at(point, observe_once)
    copied = Event.objects.filter(object="lock").count()
    observe()

    assert copied == (6 if point.endswith("after") else 0)
    assert kinds("a") == ["granted", "released"] * 3
    assert sorted(positions()) == recorded(own)


def test_trimmed_stream_causes_a_gap_and_a_resync(own: OwnRedis) -> None:
    use("b")
    observe()
    keeper = held(lock("b", owner="keeper", renew=False).acquire())
    own.client().xtrim(stream_of(own, "b"), maxlen=0)
    use_same_shard(own, "b")
    assert LockRecord.objects.get(name="b").holding == 0
    importer = an_importer()
    importer.step()
    assert Cursor.objects.filter(epoch__contains=":missing:").count() == 1
    drain(importer.step)
    drain(an_observer().step)

    row = record("b")
    assert (row.owner, row.token, row.gap) == ("keeper", keeper.token, False)
    assert kinds("b") == ["granted", "released", "resynced"]
    assert not Cursor.objects.filter(epoch__contains=":missing:").exists()

    keeper.release()
    observe()
    assert (record("b").holding, record("b").gap) == (0, False)
    assert LockGrant.objects.get(token=keeper.token).ended == "released"


def use_same_shard(own: OwnRedis, name: str) -> str:
    """Use another lock in the same shard and return its name."""
    other = next(
        each
        for each in (f"{name}{number}" for number in range(1_000))
        if stream_of(own, each) == stream_of(own, name)
    )
    use(other)
    return other


def test_flushed_redis_starts_a_new_generation(own: OwnRedis) -> None:
    lost = held(lock("a", owner="lost", renew=False).acquire())
    use("b", 3)
    observe()
    own.client().flushall()
    use("b", 2)
    kept = held(lock("c", owner="kept", renew=False).acquire())
    observe()
    observe()

    assert kinds("b") == ["granted", "released"] * 5
    assert (record("a").holding, record("a").gap) == (0, False)
    assert LockGrant.objects.get(token=lost.token).ended == "unseen"
    assert (record("c").owner, record("c").token) == ("kept", kept.token)


@pytest.mark.parametrize("again", [True, False])
def test_redis_restart_that_loses_the_newest_events_is_detected(own: OwnRedis, again: bool) -> None:
    """The lost events were already imported, and the new ones have different positions."""
    use("a", 4)
    observe()
    remade = own.client().xrange(stream_of(own, "a"))[:-3]
    own.client().delete(stream_of(own, "a"))
    for id_, entry in remade:
        own.client().xadd(stream_of(own, "a"), entry, id=id_)
    if again:
        use("a", 1)
    observe()
    observe()
    use("a", 1)
    observe()

    found = kinds("a")
    assert found[:8] == ["granted", "released"] * 4
    new = [kind for kind in found[8:] if kind != "resynced"]
    assert new == ["granted", "released"] * (2 if again else 1)
    assert (record("a").holding, record("a").gap) == (0, False)
    assert LockGrant.objects.count() == 4 + len(new) // 2


def test_events_from_observer_downtime_are_imported_later(own: OwnRedis) -> None:
    stop = threading.Event()
    importer, observer = an_importer(), an_observer()
    pace = PollIntervals(busy_s=0.005, idle_s=0.01)
    loops = [
        threading.Thread(
            target=run_loop, args=(name, step), kwargs={"intervals": pace, "stop": stop}
        )
        for name, step in (("importer", importer.step), ("observer", observer.step))
    ]
    for loop in loops:
        loop.start()
    try:
        use("a")
        until(lambda: LockRecord.objects.filter(name="a", last_end="released").exists())
        with unresponsive(own):
            pass_time(0.7)
        use("a")
        until(lambda: LockGrant.objects.filter(ended="released").count() == 2)
        own.kill()
        pass_time(0.3)
        own.start()
        use("b")
        until(lambda: LockRecord.objects.filter(name="b", last_end="released").exists())
    finally:
        stop.set()
        for loop in loops:
            loop.join()
    assert kinds("a")[:4] == ["granted", "released"] * 2


def test_unreadable_or_unstorable_events_do_not_block_the_import(own: OwnRedis) -> None:
    use("a")
    lock("a").acquire()
    lock.force_release("a", actor="me", reason="nul \x00 and \ud800 and 😀")
    (newest, _), *_ = own.client().xrevrange(stream_of(own, "a"), count=1)
    stamp = int(newest.split("-")[0]) + 1
    own.client().xadd(stream_of(own, "a"), {"e": "garbage"}, id=f"{stamp}-0")
    use("a")
    observe()
    observe()

    found = [kind for kind in kinds("a") if kind != "resynced"]
    assert found == ["granted", "released", "granted", "forced", "granted", "released"]
    assert "😀" in LockGrant.objects.get(ended="forced").reason
    assert (record("a").gap, record("a").holding) == (False, 0)
