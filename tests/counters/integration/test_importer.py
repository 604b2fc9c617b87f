"""Events of counters in Redis, copied into the database exactly once, whatever fails."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import pytest

from coordination import counter
from coordination.base.observer.polling_loop import drain
from coordination.base.observer.tables import Cursor, Event
from coordination.counters.observe.records import CounterRecord
from coordination.counters.stores.redis.store import shard_of, shard_prefix
from tests.support.connections.own_redis import OwnRedis, unresponsive
from tests.support.counters.counter_observing import (
    an_importer,
    an_observer,
    count,
    covered,
    events,
    observe,
    record,
)
from tests.support.observing.observer_steps import observe_once, stepping
from tests.support.transactions.crashes.outages import DieAt

pytestmark = pytest.mark.django_db(transaction=True)


def stream_of(name: str) -> str:
    """Return the Redis key of the stream that holds a counter's events."""
    return f"{shard_prefix(shard_of(name))}events"


def of_same_shard(name: str) -> str:
    """Return the name of another counter whose events go to the same stream."""
    others = (f"{name}{number}" for number in range(1_000))
    return next(each for each in others if stream_of(each) == stream_of(name))


def test_record_has_the_value_and_the_last_change(own: OwnRedis) -> None:
    stock = counter("stock:7", initial=100, minimum=0, maximum=500)
    stock.add(-2, op_id="order-1")
    stock.set(50, op_id="audit")
    observe()
    row = record("stock:7")

    assert (row.value, row.writes, row.changes, row.gap) == (50, 2, 2, False)
    assert (row.initial, row.minimum, row.maximum, row.shards) == (100, 0, 500, 1)
    assert row.last["kind"] == "counter.set"
    assert (row.last["op_id"], row.last["before"], row.last["after"]) == ("audit", 98, 50)
    assert sum(changes for _, changes in row.rates) == 2
    assert [data["id"] for _, data in events("stock:7")] == ["order-1", "audit"]


def test_record_has_no_bounds_unless_declared(own: OwnRedis) -> None:
    count("plain", 3)
    observe()
    row = record("plain")
    assert (row.value, row.initial, row.minimum, row.maximum) == (3, 0, None, None)


def test_busy_counter_is_compacted_without_losing_changes(own: OwnRedis) -> None:
    hot = counter("hot")
    for _ in range(5):
        hot.add_many([1] * 1_000)
    counter("cold").add(1)
    observe()

    assert record("hot").value == record("hot").changes == 5_000
    assert len(events("hot")) < 200
    assert covered("hot") == list(range(1, 5_001))
    assert sum(changes for _, changes in record("hot").rates) == 5_000
    assert covered("cold") == [1]


def test_concurrent_importers_copy_each_change_once(own: OwnRedis) -> None:
    with stepping(an_importer, an_observer):
        with ThreadPoolExecutor(2) as users:
            list(users.map(lambda number: count(f"n{number % 7}", *[1] * 20), range(14)))
        observe()

    for number in range(7):
        assert covered(f"n{number}") == list(range(1, 41))
        assert record(f"n{number}").value == 40
    assert not CounterRecord.objects.filter(gap=True).exists()


@pytest.mark.parametrize("point", ["counter-import.commit.before", "counter-import.commit.after"])
def test_an_importer_that_was_killed_copies_nothing_twice(
    own: OwnRedis, die_at: DieAt, point: str
) -> None:
    count("a", 1, 2, 3)
    die_at(point, observe_once)
    copied = Event.objects.filter(object="counter").count()
    observe()

    assert copied == (3 if point.endswith("after") else 0)
    assert covered("a") == [1, 2, 3]
    assert record("a").value == 6


def test_trimmed_stream_resyncs_idle_counters(
    own: OwnRedis,
) -> None:
    other = of_same_shard("b")
    count("b", 1)
    count(other, 1)
    observe()
    count("b", 1, 1)
    own.client().xtrim(stream_of("b"), maxlen=0)
    count(other, 1)
    assert record("b").value == 1
    importer = an_importer()
    importer.step()
    assert Cursor.objects.filter(epoch__contains=":missing:").count() == 1
    drain(importer.step)
    drain(an_observer().step)

    assert (record("b").value, record("b").writes, record("b").gap) == (3, 3, False)
    assert [kind for kind, _ in events("b")] == ["added", "resynced"]
    assert (record(other).value, record(other).gap) == (2, False)
    assert not Cursor.objects.filter(epoch__contains=":missing:").exists()

    count("b", 1)
    observe()
    assert (record("b").value, record("b").writes, record("b").gap) == (4, 4, False)


def test_data_loss_starts_a_new_generation(own: OwnRedis) -> None:
    stock = counter("stock", initial=10)
    stock.add(5)
    count("a", 1)
    observe()
    own.client().flushdb()
    count("a", 7)
    observe()

    assert (record("stock").value, record("stock").writes) == (10, 0)
    assert (record("a").value, record("a").writes) == (7, 1)
    stock.add(1)
    observe()
    assert (record("stock").value, record("stock").gap) == (11, False)


def test_import_catches_up_after_an_outage(own: OwnRedis) -> None:
    count("a", 1)
    observe()
    importer = an_importer()
    with unresponsive(own):
        frozen = importer.step()
    count("a", 1)
    observe()

    assert frozen == 0
    assert covered("a") == [1, 2]


def test_unreadable_event_is_a_gap_and_import_continues(own: OwnRedis) -> None:
    count("a", 1)
    own.client().xadd(stream_of("a"), {"e": "nonsense"})
    count("a", 1)
    observe()

    assert record("a").value == 2
    assert record("a").gap is False
    assert covered("a") == [1, 2]


def test_manual_change_keeps_unusual_actor_and_reason(own: OwnRedis) -> None:
    why = 'counted "twice"\n\x00 by mistake'
    counter("a").adjust(-2, actor="ada", reason=why, op_id="mend")
    observe()
    row = record("a")

    assert (row.value, row.last["actor"]) == (-2, "ada")
    assert row.last["reason"].startswith('counted "twice"\n')
    assert counter("a").history(1)[0].reason == why
