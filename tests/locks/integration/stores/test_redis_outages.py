"""Waiters, new requests and releases during a Redis outage."""

import asyncio
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest

from coordination import lock, multilock
from coordination.exceptions import OutcomeUnknown, StoreUnavailable
from coordination.locks.client import thread_pool
from coordination.locks.client.grant import Grant
from tests.support.connections.own_redis import OwnRedis, as_only_store
from tests.support.deadlines import SHORT_S, short_deadline, within
from tests.support.locks.redis_locks import own
from tests.support.locks.store_requests import held
from tests.support.waiting import pass_time, until

__all__ = ["own"]


def waits(wait: float) -> object:
    return lock("a", wait=wait).acquire()


def waits_in_loop(wait: float) -> object:
    return asyncio.run(lock("a", wait=wait).aacquire())


@pytest.mark.parametrize("acquire", [waits, waits_in_loop])
def test_waiter_survives_a_restart(durable: OwnRedis, acquire: Callable[[float], object]) -> None:
    one = lock("a", ttl=30)
    held(one.acquire())
    with ThreadPoolExecutor(1) as thread:
        waiter = thread.submit(acquire, 20)
        until(lambda: len(lock("a").info().waiters) == 1)
        durable.kill()
        pass_time(1)
        assert not waiter.done()
        durable.start()
        until(lambda: len(lock("a").info().waiters) == 1)
        assert not waiter.done()  # the first holder still has the lock
        one.release()

        grant = waiter.result(20)
    assert isinstance(grant, Grant)
    assert lock("a").info().token == grant.token


def works(done: threading.Event, go: threading.Event) -> None:
    with lock("a", ttl=20):
        done.set()
        go.wait(20)


def works_in_loop(done: threading.Event, go: threading.Event) -> None:
    async def work() -> None:
        async with lock("a", ttl=20):
            done.set()
            await asyncio.to_thread(go.wait, 20)

    asyncio.run(work())


def works_with_others(done: threading.Event, go: threading.Event) -> None:
    with multilock("a", "b", ttl=20):
        done.set()
        go.wait(20)


@pytest.mark.parametrize("work", [works, works_in_loop, works_with_others])
def test_outage_at_release_does_not_fail_the_block(
    durable: OwnRedis, work: Callable[[threading.Event, threading.Event], None]
) -> None:
    done, go = threading.Event(), threading.Event()
    with ThreadPoolExecutor(1) as thread:
        working = thread.submit(work, done, go)
        assert done.wait(20)
        durable.kill()
        go.set()
        working.result(20)
    durable.start()
    held(lock("a").acquire(wait=10)).release()  # sooner than the lease would expire


def test_lock_released_during_outage_is_free_after_reconnect(
    durable: OwnRedis,
) -> None:
    for number in range(3):
        with lock("a", ttl=600, wait=10), lock("b", ttl=600, wait=10):
            durable.kill()
        pass_time(0.3 * number)
        durable.start()
        for name in ("a", "b"):
            until(lambda name=name: lock(name).info().holders == (), f"{name} is released")


@pytest.mark.parametrize("is_async", [False, True])
def test_partial_multilock_is_released_after_an_outage(durable: OwnRedis, is_async: bool) -> None:
    both = multilock("a", "b", ttl=20, wait=1)
    held(lock("b", renew=False).acquire())
    with ThreadPoolExecutor(1) as thread:
        waiter = thread.submit(lambda: asyncio.run(both.aacquire()) if is_async else both.acquire())
        until(lambda: len(lock("b").info().waiters) == 1)
        durable.kill()
        with pytest.raises((OutcomeUnknown, StoreUnavailable)):
            waiter.result(20)
    durable.start()
    held(lock("a").acquire(wait=10)).release()


async def test_task_cancelled_on_exit_releases_even_with_a_full_thread_pool(
    own: OwnRedis,
) -> None:
    free = threading.Event()
    one = lock("a", ttl=20)
    await one.__aenter__()
    for _ in range(32):  # occupy every thread of the pool
        thread_pool.lock_threads.submit(free.wait, store=one._locks)
    with short_deadline(one._locks):
        leaving = asyncio.create_task(one.__aexit__(None, None, None))
        await asyncio.sleep(0)
        leaving.cancel()
        await asyncio.wait(asyncio.all_tasks() - {asyncio.current_task()})
    free.set()
    held(await lock("a").aacquire(wait=10))


@pytest.mark.cases(ci=1)
@pytest.mark.alone
@pytest.mark.parametrize("acquire", [waits, waits_in_loop])
def test_outage_raises_when_the_wait_ends(
    own: OwnRedis, acquire: Callable[[float], object]
) -> None:
    holder = held(lock("a", renew=False).acquire())
    with ThreadPoolExecutor(1) as thread:
        begun = time.monotonic()
        waiter = thread.submit(acquire, 1)
        until(lambda: len(lock("a").info().waiters) == 1)
        own.kill()
        try:
            with within(1), pytest.raises((OutcomeUnknown, StoreUnavailable)):
                waiter.result(20)
            assert time.monotonic() - begun >= 1
        finally:
            own.start()
    assert holder.lost is None


@pytest.mark.cases(ci=1)
@pytest.mark.alone
@pytest.mark.parametrize("acquire", [waits, waits_in_loop])
def test_wait_on_a_frozen_store_ends_within_the_grace(
    own: OwnRedis, settings, acquire: Callable[[float], object]
) -> None:
    as_only_store(own, settings, deadline_s=3)
    held(lock("a", renew=False).acquire())
    with ThreadPoolExecutor(1) as thread, within(1.5 + 2):
        waiter = thread.submit(acquire, 1.5)
        until(lambda: len(lock("a").info().waiters) == 1)
        own.freeze()
        error = waiter.exception(20)
    own.thaw()
    assert isinstance(error, OutcomeUnknown | StoreUnavailable)


@pytest.mark.alone
def test_new_request_during_an_outage_fails_at_once(own: OwnRedis) -> None:
    own.kill()
    with within(SHORT_S), pytest.raises(StoreUnavailable):
        lock("a", wait=20).acquire()
    own.start()


@pytest.mark.parametrize("acquire", [waits, waits_in_loop])
def test_waiter_notices_that_redis_lost_its_data(
    own: OwnRedis, settings, acquire: Callable[[float], object]
) -> None:
    as_only_store(own, settings, deadline_s=5)
    held(lock("a", ttl=600, renew=False).acquire())
    with ThreadPoolExecutor(1) as thread:
        waiter = thread.submit(acquire, 600)
        until(lambda: len(lock("a").info().waiters) == 1)
        until(lambda: own.client().pubsub_channels() != [])
        own.client().flushall()

        assert isinstance(waiter.result(20), Grant)
