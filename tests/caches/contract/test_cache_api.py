"""The behaviour that Django requires of every cache backend."""

import asyncio
import pickle
import uuid
import zlib
from collections import Counter
from contextlib import suppress

import pytest
from django.utils.functional import lazystr

from coordination.caches.backends.coherent import CoherentCache
from coordination.caches.backends.write_back import WriteBackCache
from coordination.caches.backends.write_migrate import WriteMigrateCache
from coordination.caches.stores.redis.store import PAGE
from coordination.connections.redis.single_server_client import RedisServer
from coordination.exceptions import InvalidArgument, OutcomeUnknown, StoreUnavailable
from tests.support.caches.backends import Make
from tests.support.connections.own_redis import OwnRedis
from tests.support.waiting import until

pytestmark = pytest.mark.cases(valkey=1)


class Unpicklable:
    def __getstate__(self) -> object:
        raise pickle.PicklingError("it holds a socket")


@pytest.mark.cases(quick="all")
def test_a_value_is_read_as_it_was_written(make: Make) -> None:
    here, elsewhere = make(), make(options={"MAX_STALENESS": 0})
    values = (
        0,
        1,
        -7,
        2**63,
        -(2**70),
        10**5000,
        True,
        False,
        1.5,
        float("inf"),
        "",
        "text",
        "7",
        "Iñtërnâtiônàl",
        b"",
        b"7",
        zlib.compress(b"bytes"),
        None,
        [1, {"a": (2,)}],
        {"x": {1}},
        test_incr,
        CoherentCache,
    )
    for value in values:
        here.set("key", value)
        for cache in (here, elsewhere):
            assert cache.get("key", "nothing") == value
            assert type(cache.get("key")) is type(value)


def test_missing_key_returns_the_default(cache: CoherentCache) -> None:
    assert cache.get("nothing") is None
    assert cache.get("nothing", "default") == "default"


def test_mutating_a_value_does_not_change_the_cache(cache: CoherentCache) -> None:
    given = [1]
    cache.set("key", given)
    given.append(2)
    for _ in range(3):
        read = cache.get("key")
        assert read == [1]
        read.append(3)


def test_keys_may_be_any_text_or_number(cache: CoherentCache) -> None:
    for key in ("Iñtërnâtiônàlizætiøn", 1, 1.5, True, lazystr("lazy")):
        cache.set(key, repr(key))
    assert cache.get("Iñtërnâtiônàlizætiøn") == "'Iñtërnâtiônàlizætiøn'"
    assert (cache.get(1), cache.get("1")) == ("1", "1")
    assert (cache.get(True), cache.get("True")) == ("True", "True")
    assert cache.get("lazy") is not None


def test_only_the_first_add_writes(cache: CoherentCache) -> None:
    assert cache.add("key", "first") is True
    assert cache.add("key", "second") is False
    assert cache.get("key") == "first"
    cache.set("none", None)
    assert cache.add("none", "second") is False


def test_delete_returns_whether_the_key_existed(cache: CoherentCache) -> None:
    cache.set_many({"key": None, "other": 2})
    assert cache.delete("key") is True
    assert cache.delete("key") is False
    assert cache.get("key", "gone") == "gone"
    assert cache.get("other") == 2


def test_key_exists_regardless_of_its_value(cache: CoherentCache) -> None:
    cache.set_many({"null": None, "zero": 0, "for ever".replace(" ", "-"): 1}, None)
    for key in ("null", "zero", "for-ever"):
        assert cache.has_key(key) is True
        assert key in cache
    assert cache.has_key("nothing") is False
    assert "nothing" not in cache


def test_incr(cache: CoherentCache) -> None:
    cache.set("key", 41)
    assert cache.incr("key") == 42
    assert cache.get("key") == 42
    assert cache.incr("key", 10) == 52
    assert cache.incr("key", -10) == 42
    assert cache.decr("key", 2) == 40
    assert cache.decr("key", -2) == 42
    assert cache.get("key") == 42


def test_incr_needs_a_number_to_add_to(cache: CoherentCache) -> None:
    for add in (cache.incr, cache.decr):
        with pytest.raises(ValueError, match="nothing"):
            add("nothing")
        with pytest.raises(ValueError, match="nothing"):
            add("nothing", -1)
    assert cache.get("nothing") is None
    cache.set("null", None)
    with pytest.raises(TypeError):
        cache.incr("null")
    assert cache.get("null", "gone") is None


def test_incr_is_exact_beyond_lua_number_precision(cache: CoherentCache) -> None:
    cache.set_many({"big": 2**53, "float": 1.5})
    assert cache.incr("big") == 2**53 + 1
    assert cache.incr("big", 2**70) == 2**70 + 2**53 + 1
    assert cache.get("big") == 2**70 + 2**53 + 1
    assert cache.incr("float", 2) == 3.5
    assert cache.incr("float", 0.25) == 3.75
    cache.set("greatest", 2**53 - 1)
    assert cache.incr("greatest", -(2**53) - 1) == -2


@pytest.mark.cases(ci=1)
async def test_a_thousand_increments_at_once_add_up(make: Make) -> None:
    cache = make(options={"DEADLINE": 30})
    await cache.aset("key", 0)
    await asyncio.gather(*(cache.aincr("key") for _ in range(1000)))
    assert await cache.aget("key") == 1000


def test_many_methods(cache: CoherentCache) -> None:
    assert cache.set_many({"a": 1, "b": None, "c": "c"}) == []
    assert cache.set_many({}) == []
    assert cache.get_many(["a", "b", "nothing"]) == {"a": 1, "b": None}
    assert cache.get_many(iter(["c"])) == {"c": "c"}
    assert cache.get_many([]) == {}
    cache.delete_many(iter(["a", "b", "nothing"]))
    cache.delete_many([])
    assert cache.get_many(["a", "b", "c"]) == {"c": "c"}


def test_large_batches_get_a_deadline_per_page(make: Make, monkeypatch: pytest.MonkeyPatch) -> None:
    cache = make(options={"DEADLINE": 30, "MAX_STALENESS": 0})
    values = {f"key-{n}": n for n in range(3 * PAGE + 1)}
    send, commands_by_deadline = RedisServer.send, Counter()

    def counting_send(server, commands, until):
        commands_by_deadline[until] += len(commands)
        return send(server, commands, until)

    monkeypatch.setattr(RedisServer, "send", counting_send)

    assert cache.set_many(values) == []
    assert cache.get_many(values) == values
    # A page needs about two commands per key. Without pages, each key would add at least one.
    assert PAGE <= max(commands_by_deadline.values()) < len(values)


def test_clear(make: Make) -> None:
    cache, other = make(), make(KEY_PREFIX=f"{uuid.uuid4()}")
    cache.set("key", 1)
    other.set("key", "other")
    cache.clear()
    assert cache.get("key") is None
    assert other.get("key") == "other"
    cache.set("key", 2)
    other.clear()
    assert cache.get("key") == 2


def test_cleared_values_are_hidden_even_if_they_cannot_be_deleted(
    make: Make, own_redis: OwnRedis
) -> None:
    cache = make(at=own_redis.url)
    cache.set("key", 1)
    with own_redis.client() as client:
        client.execute_command("ACL", "SETUSER", "default", "-scan")
    with suppress(OutcomeUnknown):  # key owners may still have values in memory
        cache.clear()
    until(lambda: cache.get("key") is None, "it is gone")


def test_values_are_removed_while_the_server_is_out_of_memory(
    make: Make, own_redis: OwnRedis
) -> None:
    cache = make(at=own_redis.url)
    cache.set_many({"deleted": 1, "cleared": 1})
    with own_redis.client() as client:
        client.config_set("maxmemory", 1)
    with pytest.raises(StoreUnavailable, match="OOM"):
        cache.set("deleted", 2)
    assert cache.delete("deleted") is True
    assert cache.get_many(["deleted", "cleared"]) == {"cleared": 1}
    cache.clear()
    assert cache.get("cleared") is None


def test_out_of_memory_server_allows_updates_in_place_but_no_new_values(
    make: Make, own_redis: OwnRedis
) -> None:
    cache = make(at=own_redis.url)
    cache.set("key", 1)
    if isinstance(cache, WriteMigrateCache):
        until(lambda: cache.touch("key") and cache.owner("key"), "it owns the key")
    with own_redis.client() as client:
        client.config_set("maxmemory", 1)
    with pytest.raises(StoreUnavailable, match="OOM"):
        cache.set("key", "a longer one")
    assert cache.get_or_set("new", lambda: "value") == "value"
    assert cache.get("new") is None
    if isinstance(cache, WriteBackCache):  # each change needs memory for its journal entry
        with pytest.raises(StoreUnavailable, match="OOM"):
            cache.incr("key")
    else:
        assert cache.incr("key") == 2
        assert cache.touch("key", 60)


def test_get_or_set_raises_on_a_read_only_server(make: Make, own_redis: OwnRedis) -> None:
    cache = make(at=own_redis.url)
    assert cache.get("key") is None
    with own_redis.client() as client:
        client.replicaof("127.0.0.1", 1)
    with pytest.raises(StoreUnavailable, match="READONLY"):
        cache.get_or_set("key", lambda: 1)


def test_get_or_set(cache: CoherentCache) -> None:
    assert cache.get_or_set("key", 42) == 42
    assert cache.get_or_set("key", 43) == 42
    assert cache.get_or_set("called", lambda: "value") == "value"
    assert cache.get("called") == "value"
    assert cache.get_or_set("null", lambda: None) is None
    assert cache.get("null", "default") is None
    assert cache.get_or_set("null", "default") is None
    with pytest.raises(TypeError, match="default"):
        cache.get_or_set("key")  # type: ignore[call-arg]


def test_unserializable_value_is_rejected_and_the_old_one_stays(make: Make) -> None:
    cache = make(options={"VALUE_BYTES_MAX": 1000})
    cache.set("key", "former")
    with pytest.raises(InvalidArgument, match="'key', a Unpicklable, cannot be stored: it holds"):
        cache.set("key", Unpicklable())
    with pytest.raises(InvalidArgument, match="cannot be stored"):
        cache.add("new", Unpicklable())
    with pytest.raises(InvalidArgument, match="the limit is 1000"):
        cache.set("key", "x" * 1001)
    with pytest.raises(InvalidArgument, match="the limit is 1000"):
        cache.set("key", 10**5000)
    with pytest.raises(InvalidArgument, match="the limit is 1000"):
        cache.set_many({"new": 1, "key": "x" * 1001})
    assert cache.get_many(["key", "new"]) == {"key": "former"}


def test_cache_works_after_close(cache: CoherentCache) -> None:
    cache.set("key", 1)
    cache.close()
    assert cache.get("key") == 1
