"""Deleted counters cause no violation, and leave the records and the store after HISTORY."""

import secrets

import pytest
from django.db import connections, transaction

from coordination import ConflictError, counter, registry
from coordination.base.observer.polling_loop import drain
from coordination.base.observer.records import Violation
from coordination.base.observer.tables import Event
from coordination.counters.observe.pruner import CounterPruner
from coordination.counters.observe.records import CounterRecord, CounterWatch
from coordination.counters.observe.replay import replay
from coordination.counters.stores import tombstones
from coordination.counters.stores.backends import event_sources, monitored_tombstones, state_readers
from coordination.counters.stores.event_source import CounterShardKey
from coordination.counters.stores.redis.store import shard_of, shard_prefix
from coordination.counters.stores.zookeeper.store import CounterCall
from tests.support.counters.counter_observing import (
    _nothing_observed_yet,
    audit,
    comparing,
    confirmed,
    count,
    judged,
    observe,
    only,
    record,
)
from tests.support.counters.counter_stores import (
    STORES,
    _django_db_helper,
)
from tests.support.observing.observer_steps import run_sql
from tests.support.waiting import pass_time

__all__ = ["_django_db_helper", "_nothing_observed_yet"]

pytestmark = pytest.mark.django_db(transaction=True)


@pytest.fixture
def redis_counters(own):
    return "redis"


@pytest.fixture
def zookeeper_counters(zookeeper_store, settings):
    """Use a root that has no counters of other tests."""
    shared = settings.COORDINATION["STORES"][zookeeper_store]
    store = shared | {"LOCATION": f"{shared['LOCATION']}/{secrets.token_hex(4)}"}
    settings.COORDINATION = {"STORES": {zookeeper_store: store}, "DEFAULT": zookeeper_store}
    return zookeeper_store


@pytest.fixture(params=STORES)
def using(request, settings):
    alias = request.getfixturevalue(f"{request.param}_counters")
    only(alias, settings)
    return alias


@pytest.fixture
def expire(settings):
    """Return a function after which all earlier changes are older than HISTORY and OP_ID_TTL."""

    def shorten_retention():
        settings.COORDINATION = settings.COORDINATION | {"HISTORY": 0.01, "OP_ID_TTL": 0.01}
        pass_time(0.02)

    return shorten_retention


def prune():
    drain(CounterPruner("default", event_sources()).step)


def remove_tombstones():
    (store,) = monitored_tombstones()
    return [name for page in store.expired(0) for name in store.remove(page)]


def stored(*names):
    (reader,) = state_readers()
    return {key.name for key in reader.states([CounterShardKey(name) for name in names])}


def assert_no_alarm(comparer=None):
    assert confirmed(comparer).state == "HOLDS"
    assert not Violation.objects.exists()
    assert not replay("default").findings


@pytest.mark.cases(ci=1)
def test_a_deleted_counter_leaves_with_history(using, expire):
    views = counter("page views", initial=7, shards=3)
    for number in range(6):
        views.add(op_id=number)
    count("again", 1, 2)
    judged()
    counter("page views").delete_if(13, actor="ada", reason="the page is gone")
    counter("unwritten").delete(op_id="once")
    counter("again").delete()
    count("again", 1, initial=50)
    comparer = comparing()
    audit(comparer)  # The store is ahead of the events.
    assert_no_alarm(comparer)
    prune()
    deleted = record("page views", store=using)
    assert (deleted.value, deleted.last["kind"]) == (0, "counter.deleted")

    expire()
    prune()

    assert stored("page views", "unwritten", "again") == {"again"}
    assert not any(monitored_tombstones()[0].expired(0))
    for model, column in ((CounterRecord, "key"), (CounterWatch, "key"), (Event, "name")):
        assert list(model.objects.values_list(column, flat=True)) == [f"{using} again"]
    assert count("page views", 4) == 4
    assert counter("page views").history(1)[0].version == 1
    assert_no_alarm(comparer)
    assert record("page views", store=using).value == 4


@pytest.mark.cases(ci=1)
def test_the_pruner_waits_for_the_deletions_event(using, expire):
    count("a", 1)
    judged()
    counter("a").delete()
    expire()
    prune()
    assert stored("a")

    judged()
    prune()

    assert not CounterRecord.objects.exists()
    assert_no_alarm()


def test_a_counter_that_changed_since_it_was_listed_is_not_removed(using, expire):
    for name in "ab":
        count(name, 1)
        counter(name).delete()
    expire()
    (store,) = monitored_tombstones()
    listed = [tombstone for page in store.expired(0) for tombstone in page]
    count("a", 1)
    count("b", 1)
    counter("b").delete()

    assert len(listed) == 2
    assert store.remove(listed) == []
    assert counter("a").read() == (1, 3)
    assert counter("b").read() == (0, 4)


def test_writers_remove_tombstones_without_an_observer(using, expire, monkeypatch):
    for technology in ("postgresql", "sqlite", "zookeeper"):
        monkeypatch.setattr(f"coordination.counters.stores.{technology}.store.CLEANUP_SHARE", 1)
    first, second, third, *_ = (name for name in map(str, range(200)) if shard_of(name) == 0)
    for name in (first, second):
        count(name, 1)
        counter(name).delete()
        expire()
    assert stored(first)

    monkeypatch.setattr(tombstones, "OBSERVER_GRACE_MS", 0)
    count(third, 1)
    counter(third).delete()

    assert not stored(first)
    assert not Event.objects.filter(name=f"{using} {first}").exists()


@pytest.mark.parametrize("using", ["redis", "sqlite"], indirect=True)
def test_events_that_arrive_after_the_removal_cause_no_violation(using, expire):
    for name in "ab":
        count(name, *[1] * 20)
        counter(name).delete()
    assert len(remove_tombstones()) == 2
    count("b", 5)

    assert_no_alarm()
    expire()
    prune()

    assert [(each.name, each.value) for each in CounterRecord.objects.all()] == [("b", 5)]


@pytest.mark.parametrize("using", ["redis"], indirect=True)
def test_a_deletion_whose_event_was_lost_is_recorded_once(using, expire):
    neighbour = next(name for name in map(str, range(200)) if shard_of(name) == shard_of("a"))
    count("a", 1)
    judged()
    counter("a").delete()
    for _ in range(2):
        count(neighbour, 1, 1)
        registry.redis_store(using).call(
            "XTRIM", f"{shard_prefix(shard_of('a'))}events", "MAXLEN", 1
        )
        observe()
        judged()
        assert (record("a").last["kind"], record("a").version) == ("counter.deleted", 2)

    expire()
    prune()

    assert not stored("a")
    assert not Violation.objects.exists()


@pytest.mark.parametrize("using", ["database"], indirect=True)
def test_a_counter_that_was_created_again_and_removed_by_sql_is_a_violation(using):
    count("a", 1)
    counter("a").delete()
    judged()
    count("a", 1)
    judged()
    run_sql("DELETE FROM concord_counter")
    assert not counter("a").delete()

    assert confirmed().state == "VIOLATED"


@pytest.mark.parametrize("using", ["database"], indirect=True)
def test_a_prepared_database_transaction_prevents_the_deletion(using):
    gid = secrets.token_hex(8)
    count("a", 1)
    with connections["default"].cursor() as cursor:
        with transaction.atomic():
            count("a", 1)
            cursor.execute(f"PREPARE TRANSACTION '{gid}'")
        try:
            with transaction.atomic():
                with pytest.raises(ConflictError):
                    counter("a").delete(op_id="delete")
                assert counter("a").get() == 1
        finally:
            cursor.execute(f"COMMIT PREPARED '{gid}'")
    assert counter("a").delete(op_id="delete")


@pytest.mark.parametrize("using", ["zookeeper"], indirect=True)
def test_a_stalled_writer_does_not_overwrite_a_new_znode_of_equal_version(
    using, expire, monkeypatch
):
    count("a", 1)
    counter("a").delete()
    expire()
    read_for_write = CounterCall.read_for_write

    def read_and_stall(call):
        monkeypatch.setattr(CounterCall, "read_for_write", read_for_write)
        snapshot = read_for_write(call)
        assert remove_tombstones() == ["a"]
        count("a", 10, 10)
        return snapshot

    monkeypatch.setattr(CounterCall, "read_for_write", read_and_stall)

    assert count("a", 1) == 21
