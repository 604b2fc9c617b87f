"""The importer remembers the op ids of merged changes for as long as the store does."""

import gc
import tracemalloc

import pytest

from coordination import counter
from coordination.base.observer.polling_loop import drain
from coordination.base.observer.work_share import WorkShare
from coordination.counters.observe.importer import CounterImporter
from coordination.counters.observe.writer import CounterProjection
from coordination.counters.stores.backends import event_sources
from coordination.counters.stores.redis import events as redis_events
from coordination.counters.stores.redis.store import shard_of
from tests.support.counters.counter_observing import an_importer, events
from tests.support.observing.observer_steps import committer_of
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True)

CHANGES = [(1, f"op-{number}") for number in range(500)]


@pytest.fixture
def holds_op_ids():
    """Return a function that tells whether many strings from Redis's events are still in memory."""
    only = [tracemalloc.Filter(inclusive=True, filename_pattern=redis_events.__file__)]

    def holds():
        gc.collect()  # an idle loop allocates too little to start a collection
        return len(tracemalloc.take_snapshot().filter_traces(only).traces) >= len(CHANGES)

    tracemalloc.start()
    yield holds
    tracemalloc.stop()


def duplicates():
    return [data["id"] for _, data in events("a") if data.get("doubled")]


def test_a_repeat_of_a_merged_op_id_is_flagged(own):
    importer, client = an_importer(), own.client()
    counter("a").add_many(CHANGES)
    drain(importer.step)
    client.delete(*client.keys("*:answer:*"), *client.keys("*:results:*"))
    counter("a").add(1, op_id="op-7")
    drain(importer.step)

    assert duplicates() == ["op-7"]


def test_an_op_id_is_no_duplicate_after_a_loss_that_another_observer_saw(own):
    paused, other = an_importer(), an_importer()
    counter("a").add_many(CHANGES)
    drain(paused.step)
    own.client().flushdb()
    drain(other.step)
    counter("a").add(1, op_id="op-7")
    drain(paused.step)

    assert events("a")[-1][1]["id"] == "op-7"
    assert duplicates() == []


def test_expired_op_ids_are_released_without_further_changes(own, settings, holds_op_ids):
    importer = an_importer()
    counter("a").add_many(CHANGES)
    settings.COORDINATION = settings.COORDINATION | {"OP_ID_TTL": 1}
    drain(importer.step)

    until(lambda: drain(importer.step) == 0 and not holds_op_ids())


def test_the_op_ids_of_a_shard_that_has_moved_are_released(own, holds_op_ids):
    shares = WorkShare("default"), WorkShare("default")
    for each in (*shares, *shares):
        each.refresh()
    share, other = sorted(shares, key=lambda each: shard_of("a") in each.shards(shard_of("a") + 1))
    other.leave()
    share.refresh()
    importer = CounterImporter(committer_of(CounterProjection()), share, event_sources())
    counter("a").add_many(CHANGES)
    drain(importer.step)
    assert holds_op_ids()

    other.refresh()
    share.refresh()
    importer.step()
    assert not holds_op_ids()
