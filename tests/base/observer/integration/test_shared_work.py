"""Several observers divide the shards, and take over those of one that has stopped."""

import gc
import weakref

import pytest

from coordination import conf, registry
from coordination.base.observer.event_log import ROW_SHARDS, EventLog
from coordination.base.observer.feed import Feed
from coordination.base.observer.polling_loop import drain
from coordination.base.observer.rebuild import rebuild
from coordination.base.observer.records import Verdict
from coordination.base.observer.tables import Event
from coordination.base.observer.work_share import WorkShare
from coordination.connections.django_db import database
from coordination.counters.observe.recent_op_ids import RecentOpIds
from coordination.locks.observe.importer import LockImporter
from coordination.locks.observe.writer import LockProjection
from coordination.locks.stores.backends import event_sources
from coordination.management.subcommands.observe import _make_loops
from tests.support.connections.own_redis import OwnRedis, as_only_store
from tests.support.locks.observers import audit, kinds, observe, records, use
from tests.support.observing.observer_steps import (
    committer_of,
    observe_once,
    run_sql,
    whole_share,
)
from tests.support.observing.observing import read_feed
from tests.support.transactions.crashes.outages import DieAt

pytestmark = pytest.mark.django_db(transaction=True)

NAMES = [f"n{number}" for number in range(40)]


@pytest.fixture
def own(own_redis: OwnRedis, settings) -> OwnRedis:
    return as_only_store(own_redis, settings, deadline_s=20, FAILPOINTS=True)


def two_shares() -> tuple[WorkShare, WorkShare]:
    one, other = WorkShare("default"), WorkShare("default")
    for share in (one, other, one):
        share.refresh()
    return one, other


def importer_of(share: WorkShare, feed: Feed | None = None) -> LockImporter:
    return LockImporter(committer_of(LockProjection(), feed=feed), share, event_sources())


def use_all(times: int = 1) -> None:
    for name in NAMES:
        use(name, times)


def a_feed() -> Feed:
    return Feed(registry.redis_store("redis"), conf.current().node)


def test_two_observers_divide_the_shards_and_the_jobs(own: OwnRedis) -> None:
    one, other = two_shares()
    use_all()
    first = drain(importer_of(one).step)

    assert audit().state == "UNPROVEN"
    assert 0 < first < 80
    assert first + drain(importer_of(other).step) == 80
    assert (audit().state, audit().checked) == ("HOLDS", 40)
    assert one.has_job("lock auditor") != other.has_job("lock auditor")


def test_an_observer_keeps_its_share_when_a_later_one_restarts() -> None:
    oldest = WorkShare("default")
    for _ in range(20):
        restarted = WorkShare("default")
        restarted.refresh()
        oldest.refresh()
        assert oldest.shards(4) == [0, 2]
        restarted.leave()


def test_an_observer_releases_the_memory_of_a_job_that_has_moved(own: OwnRedis) -> None:
    def op_id_sets():
        return weakref.WeakSet(each for each in gc.get_objects() if type(each) is RecentOpIds)

    share, other = sorted(two_shares(), key=lambda each: each.has_job("counter auditor"))
    unrelated = op_id_sets()
    other.leave()
    share.refresh()
    (auditor,) = [loop for loop in _make_loops(share) if loop.name == "counter auditor"]
    auditor.step()
    in_use = op_id_sets() - unrelated
    assert in_use

    other.refresh()
    share.refresh()
    auditor.step()
    gc.collect()
    assert not in_use

    other.leave()
    share.refresh()
    Verdict.objects.all().delete()
    auditor.step()
    assert Verdict.objects.filter(name="counter_history").exists()


def test_the_verdict_is_unproven_while_one_observer_is_stuck(own: OwnRedis) -> None:
    shares = two_shares()
    use_all()
    for share in shares:
        drain(importer_of(share).step)
    run_sql("UPDATE concord_cursor SET updated_at = updated_at - interval '20 s'")
    drain(importer_of(shares[0]).step)

    assert audit().reason.startswith("the events of store redis were last imported")


@pytest.mark.parametrize("how", ["dies", "leaves"])
def test_the_shards_of_a_stopped_observer_are_taken_over(own: OwnRedis, how: str) -> None:
    survivor, stopped = two_shares()
    importer = importer_of(survivor)
    use_all()
    drain(importer.step)
    if how == "leaves":
        stopped.leave()
    else:
        run_sql("UPDATE concord_cursor SET updated_at = updated_at - interval '6 s'")
    survivor.refresh()
    drain(importer.step)

    assert Event.objects.count() == 80
    assert survivor.has_job("lock auditor")


def test_a_batch_is_moved_behind_one_that_committed_first(own: OwnRedis) -> None:
    for name in ("a", "b"):
        Event.objects.create(
            kind="lock.release_refused", object="lock", name=f"x lock {name}", version=1
        )
    log, feed = EventLog("default"), a_feed()
    committer = committer_of(LockProjection(), feed=feed)
    committer.repair_feed()
    pages = [page for shard in range(ROW_SHARDS) if (page := log.pending([shard])).events]
    run_sql("DELETE FROM concord_event_row")
    for page in pages:
        committer.commit(page.events, {}, page.position, page.claim())

    assert [page.position.seq for page in pages] == [0, 0]
    seqs = dict(Event.objects.values_list("name", "seq"))
    assert sorted(seqs.values()) == [1, 2]
    assert {row["key"]: row["feed_seq"] for row in records()} == seqs
    assert {each["name"]: each["row"]["feed_seq"] for each in read_feed(feed)} == seqs


def test_a_large_batch_gives_the_feed_one_entry_per_lock(own: OwnRedis) -> None:
    feed = a_feed()
    importer = importer_of(whole_share(), feed)
    use("light")
    drain(importer.step)
    use_all(3)
    drain(importer.step)
    entries = read_feed(feed)

    assert sorted(each["name"].split()[-1] for each in entries) == ["light"] * 2 + sorted(NAMES)
    assert [each["after"] for each in entries] == [0, *(each["seq"] for each in entries[:-1])]
    assert entries[-1]["seq"] == 242
    assert {each["row"]["version"] for each in entries[2:]} == {6}


def test_a_shard_that_is_far_behind_makes_the_verdict_checking(
    own: OwnRedis, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(LockImporter, "batch_size", 2)
    monkeypatch.setattr("coordination.base.observer.event_import.importer.LAG_MAX_US", -(10**9))
    use("a", 5)
    importer_of(whole_share()).step()

    assert audit().state == "CHECKING"


@pytest.mark.parametrize("point", ["observe.commit.before", "observe.append.before"])
def test_a_crash_leaves_the_events_and_their_records_in_step(
    own: OwnRedis, die_at: DieAt, point: str
) -> None:
    use("a", 3)
    die_at(point, observe_once)
    assert (Event.objects.count(), len(records())) == ((0, 0) if "commit" in point else (6, 1))
    observe()
    before = records()
    rebuild(EventLog("default"), [LockProjection()])

    assert kinds("a") == ["granted", "released"] * 3
    assert records() == before


def test_events_are_still_checked_after_the_records_were_deleted(own: OwnRedis) -> None:
    use("a")
    observe()
    audit()
    database.run("default", *LockProjection().clear())
    use("a")
    observe()

    assert audit().checked == 2
