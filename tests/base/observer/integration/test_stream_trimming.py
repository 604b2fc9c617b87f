"""The observer trims from Redis what it has copied, and never takes that for a loss."""

from uuid import uuid4

import pytest
from django.core.management import call_command

from coordination import counter, lock, queue, registry
from coordination.base.observer import feed
from coordination.base.observer.cursors import CursorMoved
from coordination.base.observer.losses.tables import LossReport
from coordination.base.observer.polling_loop import drain
from coordination.base.observer.tables import Cursor
from coordination.base.observer.trimming import trimmer
from coordination.base.observer.trimming.policy import Retention, StreamGroup, is_nearly_full
from coordination.counters.core.types import CounterChange, CounterOperation
from coordination.counters.stores.redis import events as counter_events
from coordination.counters.stores.redis.store import shard_of
from coordination.exceptions import StoreUnavailable
from coordination.fencing.stores.redis.store import PREFIXES
from coordination.health.doctor import redis as doctor
from coordination.health.rules.server_problems import _describe_store
from coordination.locks.stores.redis.events import STREAM_KEYS as LOCK_STREAMS
from coordination.management import trimmed_streams
from tests.support.counters.counter_observing import an_importer, own, record
from tests.support.waiting import pass_time

__all__ = ["own"]

pytestmark = pytest.mark.django_db(transaction=True)

STREAM = counter_events.STREAM_KEYS[shard_of("c")]
EVENTS = 300
NODE_ENTRIES = 100
"""Redis trims whole nodes of a stream, which have at most this many entries."""


@pytest.fixture
def no_waiting(monkeypatch):
    """Trim events as soon as they are copied, but wait for other readers as usual."""
    usual = trimmer.retention

    def retention(group, *, is_memory_low):
        return Retention(1, 0, usual(group, is_memory_low=is_memory_low).silence_ms)

    def without_retries(**fields):
        return StreamGroup(**fields | {"retry_ms": 0})

    monkeypatch.setattr(trimmer, "retention", retention)
    monkeypatch.setattr(trimmed_streams, "StreamGroup", without_retries)


def trim(alias="redis"):
    trimmed_streams.make_trimmer("default", [alias]).step()


def length(stream=STREAM, alias="redis"):
    return registry.redis_store(alias).call("XLEN", stream)


def count(events=EVENTS, alias="redis"):
    counter("c", using=alias).add_many([1] * events)


def copy():
    drain(an_importer().step)


def gaps():
    cursors = Cursor.objects.filter(name__regex=r"^(lock|counter|queue):\w+:\d+$")
    return sum(int(cursor.epoch.partition(":")[0]) for cursor in cursors)


def saved_cursors():
    return list(Cursor.objects.filter(name__regex="^(counter:|stream-reader)"))


def switch_project(cursors=()):
    """Replace the cursors with those of another project's database, and return the old ones."""
    old = saved_cursors()
    Cursor.objects.filter(name__in=[cursor.name for cursor in old]).delete()
    Cursor.objects.bulk_create(cursors)
    return old


@pytest.mark.parametrize("is_cluster", [False, True])
def test_only_copied_events_are_trimmed(own, no_waiting, request, is_cluster):
    alias = request.getfixturevalue("clustered") if is_cluster else "redis"
    count(alias=alias)
    trim(alias)
    assert length(alias=alias) == EVENTS

    copy()
    count(alias=alias)
    trim(alias)
    assert EVENTS < length(alias=alias) <= EVENTS + NODE_ENTRIES

    copy()
    assert record("c", store=alias).changes == 2 * EVENTS
    assert (gaps(), LossReport.objects.count()) == (0, 0)


def test_every_kind_of_stream_is_trimmed_and_the_records_can_be_rebuilt(own, no_waiting):
    count()
    for number in range(EVENTS):
        with lock("l"):
            queue("q").publish(number)
        own.client().xadd(f"{PREFIXES[0]}events", {"kind": "fenced.set"})
    for _ in range(2):
        call_command("concord", "observe", "--once")
    call_command("concord", "observe", "--rebuild")
    call_command("concord", "observe", "--once")

    lengths = [length(stream) for stream in own.client().keys("*:events")]
    assert len(lengths) == 4
    assert 0 < min(lengths) <= max(lengths) <= NODE_ENTRIES
    assert record("c").value == EVENTS
    assert (gaps(), LossReport.objects.count()) == (0, 0)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("hides_limit", [False, True])
def test_full_redis_recovers_but_keeps_what_a_counter_retry_needs(own, hides_limit):
    cell, lost = counter("c")._counter, CounterChange(CounterOperation.ADD, "lost", 1)
    cell.change(lost)
    count()
    for _ in range(2_000):
        with lock("l"):
            pass
    call_command("concord", "observe", "--once")
    assert sum(map(length, LOCK_STREAMS)) == 4_000
    pass_time(2.1)
    with own.client() as client:
        client.delete(*client.keys("concord:readers:*"))  # The first report also needs memory.
        client.config_set("maxmemory", client.info("memory")["used_memory"] - 400_000)
        if hides_limit:
            client.execute_command("ACL", "SETUSER", "default", "-info")
    with pytest.raises(StoreUnavailable) as full, lock("l"):
        pass

    trim()

    with lock("l"):
        assert length() == EVENTS + 1
    cell._script(lost)(*cell._script_arguments(lost, is_retry=True))
    assert counter("c").get() == EVENTS + 1
    problem = _describe_store("redis", {"error": str(full.value)})
    assert "history" in str(problem.fix)


def test_events_wait_for_the_observer_of_another_project(own, no_waiting):
    count(1)
    copy()
    trim()
    slow_project = switch_project()
    count()
    copy()
    trim()
    assert length() == EVENTS + 1

    switch_project(slow_project)
    copy()
    trim()
    assert length() <= NODE_ENTRIES
    assert (gaps(), LossReport.objects.count()) == (0, 0)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("has_read_before", [False, True])
def test_project_that_was_not_waited_for_sees_a_gap_but_no_loss(
    own, no_waiting, monkeypatch, has_read_before
):
    monkeypatch.setattr(trimmer, "retention", lambda *_, **__: Retention(1, 0, silence_ms=-1))
    count(1)
    if has_read_before:
        copy()
    trim()
    absent_project = switch_project()
    count()
    copy()
    trim()
    switch_project(absent_project)
    copy()

    assert (gaps(), LossReport.objects.count()) == (1, 0)


def test_observer_with_an_outdated_cursor_reports_nothing(own, no_waiting, monkeypatch, caplog):
    count(1)
    copy()
    count()
    read = counter_events.RedisCounterEvents.read

    def overtaken(source, after, *, limit):
        monkeypatch.setattr(counter_events.RedisCounterEvents, "read", read)
        copy()
        trim()
        return read(source, after, limit=limit)

    monkeypatch.setattr(counter_events.RedisCounterEvents, "read", overtaken)
    with pytest.raises(CursorMoved):
        an_importer().step()

    assert length() <= NODE_ENTRIES
    assert (gaps(), LossReport.objects.count(), caplog.messages) == (0, 0, [])


@pytest.mark.parametrize("damage", ["stream", "newest entry", "oldest entries"])
def test_loss_after_trimming_is_detected(own, no_waiting, damage):
    count()
    copy()
    trim()
    with own.client() as client:
        if damage == "stream":
            client.delete(STREAM)
        if damage == "newest entry":
            client.xdel(STREAM, client.xrevrange(STREAM, count=1)[0][0])
        count()
        if damage == "oldest entries":
            client.xtrim(STREAM, 5, approximate=False)
    trim()
    copy()

    assert list(LossReport.objects.values_list("kind", flat=True)) == ["events_gone"]


def test_feed_is_bounded_by_size(own, monkeypatch):
    monkeypatch.setattr(feed, "SEGMENT_BYTES", 10_000)
    stream = feed.Feed(registry.redis_store("redis"), uuid4().hex)
    stream.restart("epoch")
    for seq in range(1, 101):
        stream.append([feed.FeedEntry(seq=seq, body="x" * 1_000)], tail=seq - 1, epoch="epoch")

    assert 10 <= length(stream.stream) <= 21


@pytest.mark.parametrize(("limit", "warns"), [("25mb", True), ("120mb", False), (0, False)])
def test_doctor_warns_if_the_history_can_outgrow_maxmemory(own, limit, warns):
    own.client().config_set("maxmemory", limit)

    assert ("concord.W155" in [each.id for each in doctor.probe("redis").messages]) is warns


@pytest.mark.parametrize(
    ("used_mb", "limit_mb", "expected"),
    [(16, 25, False), (18, 25, True), (700, 1000, False), (800, 1000, True), (800, 0, False)],
)
def test_memory_is_low_near_the_limit(used_mb, limit_mb, expected):
    info = {"used_memory": str(used_mb * 2**20), "maxmemory": str(limit_mb * 2**20)}

    assert is_nearly_full(info) is expected
