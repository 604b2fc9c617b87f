"""The history counts everything once and at its time, and stays within its bounds."""

import secrets
import threading
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest
from django.core.management import call_command
from django.db import connections
from django.db.models import Count, Max, Sum

from coordination.base.observer.cursors import CursorMoved
from coordination.base.observer.event_log import EventLog
from coordination.base.observer.polling_loop import drain
from coordination.base.observer.rebuild import rebuild
from coordination.base.observer.tables import Event
from coordination.caches.observe.records import CacheBucket
from coordination.connections.django_db import database
from coordination.health.charts import sampler
from coordination.health.charts.buckets import (
    OBJECTS_MAX,
    PEAKS,
    RETENTION_S,
    BucketId,
    Primitive,
    roll_up,
    round_down,
)
from coordination.health.charts.records import HistoryBucket
from coordination.health.charts.sampler import HistorySampler, save_statements
from coordination.locks.api import lock
from coordination.locks.observe.records import LockRefusal
from coordination.queues.observe.records import QueueBucket, QueueRecord
from coordination.transactions.observe.writer import TransactionProjection
from tests.support.dashboard import counters, freshness, queues
from tests.support.dashboard.transactions import Story, in_doubt, many
from tests.support.observing.observer_steps import observer_of

pytestmark = pytest.mark.django_db(transaction=True, databases=["default", "bank_a", "bank_b"])
current_observer = freshness.current_observer


def observe(*stories):
    for story in stories:
        story.write()
    drain(observer_of(TransactionProjection()).step)


def catch_up(*, now_s=None):
    history = HistorySampler("default")
    while True:
        position = history.read_position()
        if history.add_batch(replace(position, now_s=now_s or position.now_s)):
            return


def stored(primitive, *names, key="", length_s=10):
    rows = HistoryBucket.objects.filter(primitive=primitive, key=key, length_s=length_s)
    found = rows.aggregate(*((Max if name in PEAKS else Sum)(name) for name in names))
    return tuple(found.values())


def bucket_start(ago_s):
    return datetime.fromtimestamp(round_down(int(datetime.now(UTC).timestamp()) - ago_s), UTC)


def add_event(kind, **fields):
    name = secrets.token_hex(4)
    Event.objects.create(kind=kind, object=kind.partition(".")[0], name=name, version=1, **fields)


def test_transactions_are_counted_in_buckets_of_every_length():
    observe(*many(12), in_doubt(), Story(ago_s=30))
    catch_up()
    catch_up()

    for length_s in RETENTION_S:
        names = ("committed", "aborted", "decide_ms", "decide_ms_max", "in_doubt")
        assert stored("transactions", *names, length_s=length_s) == (10, 2, 440, 40, 1)
    assert set(HistoryBucket.objects.values_list("primitive", flat=True)) == {"transactions"}


def test_the_observer_command_writes_the_history():
    Story(ago_s=60).committed().write()
    call_command("concord", "observe", "--once")
    assert stored("transactions", "committed") == (1,)


def test_a_late_event_counts_at_its_time_and_the_outage_stays_a_gap():
    catch_up()
    late = Story(ago_s=1_800).committed()
    observe(late)
    catch_up()

    old = HistoryBucket.objects.filter(length_s=10, start__lt=bucket_start(600))
    (row,) = old
    assert (row.committed, row.in_doubt) == (1, None)
    assert timedelta() <= late.at - row.start < timedelta(seconds=11)


@pytest.mark.parametrize(("is_current", "expected"), [(True, 0), (False, None)])
def test_an_idle_period_is_zero_only_while_the_records_are_current(is_current, expected):
    observe(Story(ago_s=5 * 3_600).committed())
    if not is_current:
        freshness.stop_observer()
    catch_up()
    assert stored("transactions", "committed", "in_doubt") == (expected, expected)


def test_real_lock_and_counter_events_are_counted():
    name = secrets.token_hex(4)
    for _ in range(3):
        with lock(name, using=counters.STORE):
            pass
    counters.count(name, 5, -2)
    observe()
    catch_up()

    assert stored("locks", "grants", "waits") == (3, 0)
    assert stored("counters", "changes") == (2,)


def test_waits_deadlocks_stale_writes_and_merged_changes_are_counted():
    add_event("lock.waiting")
    add_event("lock.gave_up", data={"deadlock": {"cycle": []}})
    add_event("lock.gave_up", data={"deadlock": None})
    add_event("counter.added", data={"first": 11, "v": 50})
    add_event("counter.resynced", data={"v": 900})
    add_event("counter.added", data={"first": "x", "v": 3}, at=bucket_start(-86_400))
    for what in ("shop.Order 7", "release"):
        LockRefusal.objects.create(key="", at=bucket_start(900), what=what, token=1)
    observe()
    catch_up()

    assert stored("locks", "grants", "waits", "deadlocks", "stale_writes") == (0, 1, 1, 1)
    assert stored("counters", "changes") == (41,)
    assert not HistoryBucket.objects.filter(start__gt=datetime.now(UTC)).exists()


def test_queues_and_caches_have_their_own_buckets_and_a_total():
    start = bucket_start(3_000)
    long_ago = {"seen_at": start}
    queues.record("emails", dead_letter="emails.dlq", **long_ago)
    for name, published, ready in (("emails", 30, 7), ("sms", 4, 1), ("emails.dlq", 2, 5)):
        QueueBucket.objects.create(
            key=f"redis {name}", start=start, published=published, acked=1, ready=ready
        )
    QueueBucket.objects.create(key="rabbit jobs", start=start, ready=100)
    for key, hits, at in (("rates", 90, start), ("prices", 10, bucket_start(60))):
        unused = dict.fromkeys(("absent", "error_us", "bound_us", "lag_us"), 0)
        CacheBucket.objects.create(key=key, start=at, hits=hits, fetched=5, stale_us=hits, **unused)
    catch_up()
    catch_up()

    names = ("published", "acked", "sampled_s", "backlog", "dead")
    assert stored("queues", *names) == (34, 2, 10, 108, 5)
    assert stored("queues", *names, key="redis emails") == (30, 1, 10, 7, None)
    assert stored("queues", *names, key="rabbit jobs") == (None, None, None, 100, None)
    assert stored("caches", "hits", "fetched", "stale_us") == (100, 10, 90)
    assert stored("caches", "hits", key="prices") == (10,)


def test_a_queue_that_was_just_sampled_has_its_levels_without_a_bucket_of_its_own():
    row = queues.record("emails", ready=9, dead=2)
    QueueRecord.objects.update(seen_at=bucket_start(-3_600))
    catch_up()
    assert stored("queues", "published", "backlog", "dead", key=row.key) == (0, 9, 2)


def test_a_batch_that_another_observer_added_is_rejected():
    observe(*many(3))
    first, second = HistorySampler("default"), HistorySampler("default")
    position = second.read_position()
    first.add_batch(first.read_position())

    with pytest.raises(CursorMoved):
        second.add_batch(position)
    assert stored("transactions", "committed") == (3,)


def test_concurrent_observers_count_each_event_once(monkeypatch):
    monkeypatch.setattr(sampler, "EVENTS_MAX", 20)
    observe(*many(30))
    feed_seq = EventLog("default").position().seq

    def run():
        history = HistorySampler("default")
        try:
            while history.read_position().counted_seq < feed_seq:
                history.step()
        finally:
            connections.close_all()

    threads = [threading.Thread(target=run) for _ in range(3)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()

    assert stored("transactions", "committed", "aborted") == (25, 5)


def test_a_rebuild_and_pruned_events_leave_the_history_unchanged():
    observe(*many(6))
    catch_up()
    rebuild(EventLog("default"), [TransactionProjection()])
    catch_up()
    assert stored("transactions", "committed", "aborted") == (5, 1)

    Event.objects.all().delete()
    rebuild(EventLog("default"), [TransactionProjection()])
    catch_up()
    assert stored("transactions", "committed", "aborted") == (5, 1)


def test_buckets_are_deleted_after_their_retention():
    observe(Story(ago_s=60).committed())
    catch_up()
    kept = []
    for days in (0.2, 2, 9, 32):
        catch_up(now_s=datetime.now(UTC).timestamp() + days * 86_400)
        counted = HistoryBucket.objects.filter(committed=1).order_by("length_s")
        kept.append([row.length_s for row in counted])
    assert kept == [[60, 600, 3_600], [600, 3_600], [3_600], []]


def test_a_long_bucket_keeps_only_the_most_active_objects():
    hour_s = round_down(int(datetime.now(UTC).timestamp()), 3_600)
    for batch in range(2):
        buckets = {
            BucketId(Primitive.QUEUES, f"{batch} {n}", hour_s + 10 * batch): {"activity": n}
            for n in range(OBJECTS_MAX)
        }
        database.run("default", *save_statements(roll_up(buckets, hour_s)))

    sizes = HistoryBucket.objects.values("length_s", "start").annotate(size=Count("id"))
    assert [each["size"] for each in sizes] == [OBJECTS_MAX] * 5
    assert not HistoryBucket.objects.filter(length_s=60, activity__lt=OBJECTS_MAX // 2).exists()
