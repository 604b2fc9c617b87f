"""The async versions of Django's cache methods."""

import asyncio

import pytest
from django.core.cache import CacheKeyWarning
from django.core.cache.backends.base import BaseCache

from coordination.caches.backends.coherent import CoherentCache
from coordination.exceptions import InvalidArgument
from tests.support.caches.backends import Make
from tests.support.deadlines import GENEROUS_S


async def test_single_key_methods(cache: CoherentCache) -> None:
    await cache.aset("key", [1])
    assert await cache.aget("key") == [1]
    assert await cache.aget("nothing", "default") == "default"
    assert await cache.aadd("key", 2) is False
    assert await cache.aadd("new", 2) is True
    assert await cache.ahas_key("new") is True
    assert await cache.atouch("new", 60) is True
    assert await cache.atouch("nothing") is False
    assert await cache.adelete("new") is True
    assert await cache.adelete("new") is False
    assert await cache.ahas_key("new") is False
    await cache.aclose()


async def test_aincr_and_adecr(cache: CoherentCache) -> None:
    await cache.aset("key", 41)
    assert await cache.aincr("key") == 42
    assert await cache.aincr("key", 0.5) == 42.5
    assert await cache.adecr("key", 2) == 40.5
    for add in (cache.aincr, cache.adecr):
        with pytest.raises(ValueError, match="nothing"):
            await add("nothing")


async def test_multi_key_methods(cache: CoherentCache) -> None:
    assert await cache.aset_many({"a": 1, "b": None, "c": 3}) == []
    assert await cache.aget_many(["a", "b", "nothing"]) == {"a": 1, "b": None}
    await cache.adelete_many(["a", "b"])
    assert await cache.aget_many(["a", "b", "c"]) == {"c": 3}
    await cache.aclear()
    assert await cache.aget_many(["a", "b", "c"]) == {}


async def test_timeouts(cache: CoherentCache) -> None:
    await cache.aset("key", 1)
    await cache.aset("key", 2, 0)
    assert await cache.aadd("added", 1, -1) is True
    assert await cache.aset_many({"many": 1}, 0) == []
    assert await cache.aget_many(["key", "added", "many"]) == {}


async def test_versions(make: Make) -> None:
    first, second = make(), make(VERSION=2)
    await first.aset("key", 1)
    await first.aset("key", 2, version=2)
    assert (await first.aget("key"), await second.aget("key")) == (1, 2)
    assert await second.aincr_version("key") == 3
    assert await second.aget("key") is None
    assert await second.adecr_version("key", version=3) == 2
    assert await second.aget("key") == 2
    with pytest.raises(ValueError, match="nothing"):
        await first.aincr_version("nothing")


async def test_get_or_set(cache: CoherentCache) -> None:
    assert await cache.aget_or_set("key", 42) == 42
    assert await cache.aget_or_set("key", 43) == 42
    assert await cache.aget_or_set("called", lambda: "value") == "value"
    assert await cache.aget_or_set("null", lambda: None) is None
    assert await cache.aget("null", "default") is None


async def test_bad_input(cache: CoherentCache) -> None:
    with pytest.raises(InvalidArgument, match="cannot be stored"):
        await cache.aset("key", lambda: None)
    with pytest.raises(InvalidArgument, match="timeout"):
        await cache.aset("key", 1, "60")  # type: ignore[arg-type]
    with pytest.warns(CacheKeyWarning):
        assert await cache.aget("with space") is None


@pytest.mark.cases(ci=1)
async def test_concurrent_calls_do_not_block_the_event_loop(make: Make) -> None:
    cache = make(options={"DEADLINE": GENEROUS_S})  # which includes the wait for a thread
    keys = [f"key-{number}" for number in range(200)]
    await asyncio.gather(*(cache.aset(key, key) for key in keys))
    assert await asyncio.gather(*(cache.aget(key) for key in keys)) == keys


def test_async_methods_do_not_inherit_djangos_read_then_write() -> None:
    """The defaults of Django 5.2 would lose a concurrent write."""
    own = {
        name for name in vars(BaseCache) if name.startswith("a") and f"{name[1:]}" in dir(BaseCache)
    }
    inherited = {name for name in own if getattr(CoherentCache, name) is getattr(BaseCache, name)}
    assert inherited <= {"aclose", "ahas_key", "adecr_version", "aget_or_set"}
