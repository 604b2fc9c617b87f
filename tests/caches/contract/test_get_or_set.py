"""`get_or_set` lets only one of the callers that miss a key compute it."""

import asyncio
import os
import signal
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from coordination.caches import client
from coordination.caches.backends.coherent import CoherentCache
from coordination.exceptions import InvalidArgument
from coordination.runtime import deadlines, waits
from tests.support.caches.backends import Make, is_copied
from tests.support.runtime.forked_child import fork, succeeded
from tests.support.runtime.interrupted_calls import cancel_until_done, interruptions
from tests.support.waiting import DEADLINE_S, apass_time, pass_time, until

PROCESSES, CALLERS = 4, 250
SOON = 0.05


def slow(calls: Path, value: object = "new") -> Callable[[], object]:
    """Return a function that logs its call and is slow enough for all other callers to arrive."""

    def compute() -> object:
        with calls.open("a") as lines:
            lines.write(f"{os.getpid()}\n")
        pass_time(0.3)
        return value

    return compute


def expire(cache: CoherentCache) -> None:
    cache.set("key", "old", SOON)
    until(lambda: not cache.has_key("key"), "it ends")


@pytest.mark.cases(ci=1)
def test_a_thousand_callers_in_four_processes_compute_once(make: Make, tmp_path: Path) -> None:
    expire(make())
    start, calls = time.monotonic() + 1, tmp_path / "calls"

    async def call_all() -> list[object]:
        cache = make(options={"DEADLINE": 30})
        await apass_time(max(0, start - time.monotonic()))

        async def compute() -> object:
            return await asyncio.to_thread(slow(calls))

        return await asyncio.gather(*(cache.aget_or_set("key", compute) for _ in range(CALLERS)))

    children = [
        fork(lambda: asyncio.run(call_all()) == ["new"] * CALLERS) for _ in range(PROCESSES)
    ]
    assert [succeeded(child) for child in children] == [True] * PROCESSES
    assert len(calls.read_text().splitlines()) == 1


def test_threads_that_miss_a_value_compute_it_once(make: Make, tmp_path: Path) -> None:
    here, elsewhere = make(), make(options={"MAX_STALENESS": 0})
    expire(here)
    calls = tmp_path / "calls"
    with ThreadPoolExecutor(20) as threads:
        found = [
            threads.submit(cache.get_or_set, "key", slow(calls, ["new"]))
            for cache in [here, elsewhere] * 10
        ]
        values = [each.result() for each in found]
    assert values == [["new"]] * 20
    assert len({id(value) for value in values}) == 20, "each has his own"
    assert len(calls.read_text().splitlines()) == 1


def test_next_caller_computes_when_the_lease_holder_dies(make: Make) -> None:
    cache = make(options={"LEASE": 0.5})
    reading, writing = os.pipe()

    def die() -> str:
        os.write(writing, b"x")
        signal.pause()
        return "never"

    child = fork(lambda: bool(cache.get_or_set("key", die)))
    os.read(reading, 1)
    os.kill(child, signal.SIGKILL)
    assert cache.get_or_set("key", lambda: "next") == "next"
    assert cache.get("key") == "next"
    assert not succeeded(child)
    os.close(reading)
    os.close(writing)


def test_error_reaches_waiters_and_the_next_call_retries(
    cache: CoherentCache,
) -> None:
    computing, go = threading.Event(), threading.Event()

    def fail() -> object:
        computing.set()
        go.wait(30)
        raise LookupError("no such row")

    with ThreadPoolExecutor(2) as threads:
        first = threads.submit(cache.get_or_set, "key", fail)
        assert computing.wait(30)
        second = threads.submit(cache.get_or_set, "key", lambda: "other")
        until(second.running, "he waits")
        go.set()
        with pytest.raises(LookupError, match="no such row"):
            first.result()
        # The second caller may have arrived after the failure.
        assert second.exception() is not None or second.result() == "other"
    cache.delete("key")
    assert cache.get_or_set("key", lambda: "next") == "next"


@pytest.mark.cases(quick="all")
@pytest.mark.parametrize("change", ["delete", "clear", "set", "set for a moment"])
def test_result_is_not_stored_after_a_concurrent_change(make: Make, change: str) -> None:
    cache, other = make(), make(options={"MAX_STALENESS": 0})

    def compute() -> str:
        if change == "set":
            other.set("key", "newer")
        elif change == "set for a moment":
            expire(other)
        elif change == "delete":
            other.delete("key")
        else:
            other.clear()
        return "old"

    assert cache.get_or_set("key", compute) == ("newer" if change == "set" else "old")
    assert other.get("key") == ("newer" if change == "set" else None)
    until(lambda: cache.get("key") == other.get("key"), "it is heard of")
    assert cache.get_or_set("key", lambda: "newer") == "newer"


def test_unserializable_result_releases_the_lease(make: Make) -> None:
    cache, elsewhere = make(options={"LEASE": 40}), make(options={"MAX_STALENESS": 0})
    with pytest.raises(InvalidArgument, match="cannot be stored"):
        cache.get_or_set("key", threading.Lock)
    with ThreadPoolExecutor(1) as threads:
        assert threads.submit(elsewhere.get_or_set, "key", lambda: "new").result(30) == "new"
    assert cache.get("key") == "new"


def test_expired_value_is_served_during_recomputation(make: Make) -> None:
    cache = make(options={"SERVE_STALE_FOR": 60, "MAX_STALENESS": 60})
    cache.set("key", "older")
    # The first notification of a shard looks as if earlier ones were missed, which drops the
    # shard's local copies. It must arrive before the copy that the test needs is made.
    until(lambda: is_copied(cache, "key"), "the first write is notified")
    expire(cache)
    computing, go = threading.Event(), threading.Event()

    def compute() -> str:
        computing.set()
        go.wait(30)
        return "new"

    with ThreadPoolExecutor(1) as threads:
        first = threads.submit(cache.get_or_set, "key", compute)
        assert computing.wait(30)
        assert cache.get_or_set("key", lambda: "another") == "old"
        assert cache.get("key") is None, "only those who ask so get it"
        go.set()
        assert first.result() == "new"
    assert cache.get_or_set("key", lambda: "another") == "new"


def test_value_is_recomputed_before_it_expires(cache: CoherentCache) -> None:
    stood = []

    def compute() -> int:
        stood.append(cache.has_key("key"))
        pass_time(0.1)
        return len(stood)

    def read() -> bool:
        cache.get_or_set("key", compute, 0.5)
        return True in stood

    until(read, "somebody is early")


@pytest.mark.cases(ci=1)
def test_failed_early_recomputation_returns_the_cached_value(cache: CoherentCache) -> None:
    failed = []

    def compute() -> str:
        if cache.has_key("key"):
            failed.append(True)
            raise LookupError("no such row")
        pass_time(0.1)
        return "value"

    def read() -> bool:
        assert cache.get_or_set("key", compute, 0.5) == "value"
        return bool(failed)

    until(read, "somebody is early")


@pytest.mark.cases(ci=1)
async def test_concurrent_async_callers_compute_once(cache: CoherentCache) -> None:
    calls = []

    async def compute() -> str:
        calls.append(1)
        await apass_time(0.1)
        return "value"

    found = await asyncio.gather(*(cache.aget_or_set("key", compute) for _ in range(100)))
    assert found == ["value"] * 100
    assert len(calls) == 1


async def test_cancelled_computation_releases_the_lease(cache: CoherentCache) -> None:
    computing = asyncio.Event()

    async def never() -> None:
        computing.set()
        await asyncio.Event().wait()

    first = asyncio.create_task(cache.aget_or_set("key", never))
    await computing.wait()
    second = asyncio.create_task(cache.aget_or_set("key", lambda: "next"))
    first.cancel()
    assert await asyncio.wait_for(second, 5) == "next"
    with pytest.raises(asyncio.CancelledError):
        await first


async def test_cancellation_during_the_lease_request_releases_the_lease(
    make: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    cache, elsewhere = make(options={"LEASE": 40}), make(options={"MAX_STALENESS": 0})
    leases, taken, go_on = cache.tiers.leases, threading.Event(), threading.Event()
    take = leases.acquire

    def slowly(*about: Any, **more: Any) -> Any:
        lease = take(*about, **more)
        taken.set()
        go_on.wait(30)
        return lease

    monkeypatch.setattr(leases, "acquire", slowly)
    computing = asyncio.create_task(cache.aget_or_set("key", lambda: "never"))
    assert await asyncio.to_thread(taken.wait, 30)
    computing.cancel()
    go_on.set()
    with pytest.raises(asyncio.CancelledError):
        await computing
    async with asyncio.timeout(30):
        assert await elsewhere.aget_or_set("key", lambda: "new") == "new"


@pytest.fixture
def is_leased(cache: CoherentCache, monkeypatch: pytest.MonkeyPatch) -> Callable[[], bool]:
    """Return a function that tells whether a caller has the lease of "key"."""
    monkeypatch.setattr(waits, "CLEANUP_MS", 30_000)
    monkeypatch.setattr(deadlines, "CLEANUP_S", 30)
    values, name = cache.tiers.values, cache._name("key", None)
    return lambda: bool(values.store.call("EXISTS", values.keys_of(name)[3]))


async def test_repeated_cancellation_releases_the_lease(
    cache: CoherentCache, is_leased: Callable[[], bool]
) -> None:
    computing = asyncio.create_task(cache.aget_or_set("key", lambda: asyncio.Event().wait()))
    await asyncio.to_thread(until, is_leased)

    await cancel_until_done(computing)

    assert not is_leased()


def test_exception_at_any_point_releases_the_lease(
    cache: CoherentCache, is_leased: Callable[[], bool]
) -> None:
    cache.get_or_set("warm", list)
    for error in interruptions(lambda: cache.get_or_set("key", list), client):
        assert not is_leased(), error
        assert not cache.tiers.in_flight, error
        cache.delete("key")


async def test_coroutine_may_ask_for_its_own_key(make):
    cache = make(options={"LEASE": 3600})

    async def compute():
        return [await asyncio.create_task(cache.aget_or_set("key", lambda: "inner"))]

    assert await asyncio.wait_for(cache.aget_or_set("key", compute), DEADLINE_S) == "inner"


def test_nested_computation_does_not_store_over_a_concurrent_change(make):
    cache, other = make(options={"LEASE": 3600}), make(options={"MAX_STALENESS": 0})

    def inner():
        other.delete("key")
        return "outdated"

    assert cache.get_or_set("key", lambda: cache.get_or_set("key", inner)) == "outdated"
    assert other.get("key") is None
