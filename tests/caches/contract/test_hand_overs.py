"""After a hand-over, a process reads every earlier write, although it has missed the notification.

The reader's staleness bound never runs out here, so only the hand-over can make it ask Redis.
"""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from uuid import uuid4

import pytest
from asgiref.sync import async_to_sync, sync_to_async

from coordination import lock
from coordination.exceptions import StoreUnavailable
from coordination.runtime import deadlines, hand_overs
from tests.support.caches.backends import ON_BOTH_SERVERS, is_copied
from tests.support.caches.missed_changes import FOREVER, copy_and_stop_listening
from tests.support.waiting import until

pytestmark = pytest.mark.guarantee(name="current-reads")

READS = {
    "get": lambda cache: cache.get("key"),
    "get_version": lambda cache: cache.get("key", version=1),
    "get_many": lambda cache: cache.get_many(["key", "other"]).get("key"),
    "get_entry": lambda cache: getattr(cache.get_entry("key"), "value", None),
    "get_or_set": lambda cache: cache.get_or_set("key", lambda: None),
    "get_or_set_value": lambda cache: cache.get_or_set("key", None),
    "aget": lambda cache: async_to_sync(cache.aget)("key"),
    "aget_many": lambda cache: async_to_sync(cache.aget_many)(["key"]).get("key"),
    "aget_or_set": lambda cache: async_to_sync(cache.aget_or_set)("key", lambda: None),
}


@pytest.fixture
def writer(make):
    return make(options={"MAX_STALENESS": 0})


@pytest.fixture
def reader(make, writer, monkeypatch):
    """A cache that has a copy of the value "old", and receives no notifications."""
    reader = make(options=FOREVER)
    writer.set("key", "old")
    copy_and_stop_listening(reader, "key", monkeypatch)
    return reader


def count_round_trips(cache, monkeypatch):
    """Return a list that grows by one for each request to Redis from this thread."""
    store, sent, thread = cache.tiers.values.store, [], threading.current_thread()
    exchange = store._exchange

    def counting(commands, until):
        if threading.current_thread() is thread:
            sent.append(commands)
        return exchange(commands, until)

    monkeypatch.setattr(store, "_exchange", counting)
    return sent


@pytest.mark.cases(quick="all")
@pytest.mark.parametrize("read", READS.values(), ids=READS)
def test_read_after_a_hand_over_sees_an_earlier_write(reader, writer, read):
    writer.set("key", "new")
    assert read(reader) == "old"

    hand_overs.mark()

    assert read(reader) == "new"


@ON_BOTH_SERVERS
@pytest.mark.parametrize("remove", [lambda cache: cache.delete("key"), lambda cache: cache.clear()])
def test_removed_value_stays_missing_after_a_hand_over(reader, writer, remove):
    remove(writer)

    hand_overs.mark()

    assert not reader.has_key("key")
    assert not async_to_sync(reader.ahas_key)("key")
    assert reader.get("key") is None


def test_check_for_one_key_does_not_vouch_for_a_changed_one(reader, writer):
    writer.set("other", 1)
    reader.get("other")
    writer.set("key", "new")

    hand_overs.mark()

    assert (reader.get("other"), reader.get("key")) == (1, "new")


@pytest.mark.cases(quick="all")
def test_only_the_first_read_asks_redis(make, writer, monkeypatch):
    reader, keys = make(options=FOREVER), [f"key-{number}" for number in range(20)]
    writer.set_many(dict.fromkeys(keys, 1))
    until(lambda: all(is_copied(reader, key) for key in keys))
    sent = count_round_trips(reader, monkeypatch)

    hand_overs.mark()

    assert [reader.get(key) for key in keys] == [1] * 20
    assert len(sent) == 1


def test_changed_value_is_read_from_redis_only_once(reader, writer, monkeypatch):
    writer.set("key", "new")
    hand_overs.mark()
    assert reader.get("key") == "new"
    sent = count_round_trips(reader, monkeypatch)

    assert reader.get("key") == "new"
    assert not sent


def test_hand_over_during_a_check_needs_another_check(reader, writer, monkeypatch):
    values = reader.tiers.values
    read_numbers = values.numbers

    def answer_late():
        monkeypatch.setattr(values, "numbers", read_numbers)
        numbers = read_numbers()
        writer.set("key", "new")
        hand_overs.mark()
        return numbers

    monkeypatch.setattr(values, "numbers", answer_late)
    hand_overs.mark()

    assert (reader.get("key"), reader.get("key")) == ("old", "new")


def test_winning_an_add_is_a_hand_over(reader, writer):
    for value, add in enumerate([reader.add, async_to_sync(reader.aadd)]):
        writer.set("key", value)
        assert add(f"mutex-{value}", True)
        assert reader.get("key") == value


def test_computation_reads_current_values(reader, writer):
    writer.set("key", "new")

    assert reader.get_or_set("derived", lambda: reader.get("key")) == "new"


@pytest.mark.parametrize("backend", ["WriteNotifyCache"])
def test_django_redis_locks_are_hand_overs(reader, writer):
    writer.set("key", "first")
    with reader.lock("lock", timeout=60):
        assert reader.get("key") == "first"

    writer.set("key", "second")
    assert reader.set("mutex", True, nx=True)
    assert reader.get("key") == "second"


@pytest.mark.parametrize("backend", ["WriteNotifyCache"])
def test_hand_over_reaches_a_running_thread_and_a_parent_task(reader, writer):
    async def lock_in_a_child_task():
        held = lock(f"test:{uuid4().hex}", using="redis")
        grant = await asyncio.create_task(held.aacquire())
        try:
            return await sync_to_async(reader.get)("key")
        finally:
            await grant.arelease()

    with ThreadPoolExecutor(1) as thread:
        assert thread.submit(reader.get, "key").result() == "old"
        writer.set("key", "first")
        hand_overs.mark()
        assert thread.submit(reader.get, "key").result() == "first"

    writer.set("key", "second")
    assert asyncio.run(lock_in_a_child_task()) == "second"


def test_flushed_redis_is_noticed(make, own_redis, monkeypatch):
    reader = make(at=own_redis.url, options=FOREVER)
    make(at=own_redis.url, options={"MAX_STALENESS": 0}).set("key", "old")
    copy_and_stop_listening(reader, "key", monkeypatch)
    reader.tiers.values.store.call("FLUSHDB")

    hand_overs.mark()

    assert reader.get("key") is None


@pytest.mark.parametrize("on_stale", ["bypass", "serve"])
def test_failed_check_follows_on_stale(make, writer, monkeypatch, on_stale):
    reader = make(options=FOREVER | {"ON_STALE": on_stale})
    writer.set("key", "old")
    copy_and_stop_listening(reader, "key", monkeypatch)
    hand_overs.mark()

    read_without_redis = partial(deadlines.run, lambda: reader.get("key"), until=0)
    if on_stale == "serve":
        assert read_without_redis() == "old"
    else:
        with pytest.raises(StoreUnavailable):
            read_without_redis()


@pytest.mark.parametrize("backend", ["WriteMigrateCache"])
@pytest.mark.parametrize("read", [READS["get"], READS["aget"]], ids=["get", "aget"])
def test_owner_whose_record_was_evicted_sees_an_earlier_write(make, writer, monkeypatch, read):
    owner = make(options=FOREVER)
    until(lambda: owner.set("key", "old") or owner.owner("key") == owner.node)
    monkeypatch.setattr(owner.tiers.listener, "handle_message", lambda _: None)
    values = owner.tiers.values
    values.store.call("DEL", f"{values.prefix}owner:".encode() + owner.name_of("key"))
    writer.set("key", "new")

    hand_overs.mark()

    assert read(owner) == "new"
