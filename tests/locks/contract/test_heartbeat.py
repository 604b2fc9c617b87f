"""One heartbeat serves all waiters of a process, and crowds of waiters take turns."""

import asyncio
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

import pytest

from coordination import barrier, lock
from coordination.locks.client import acquisition, call_limits, heartbeat
from coordination.locks.core.types import LockMode, ReleaseResult
from coordination.locks.stores.protocol import LockStore
from coordination.runtime.wakeup import Wakeup
from tests.support.locks.store_requests import (
    WAITER_TTL_MS,
    expect_granted,
    held,
    lock_info,
    make_request,
)
from tests.support.waiting import until

CROWD = 60
"""More than the connections of a PostgreSQL store, and than the threads for async calls."""


class CountedCalls:
    """Counts the calls that reach the real store, and how many of them run at once."""

    def __init__(self, store: LockStore, monkeypatch: pytest.MonkeyPatch) -> None:
        self.finished: list[str] = []
        self.running: list[str] = []
        self.concurrency: list[int] = []
        for method in ("acquire", "heartbeat", "contended"):
            monkeypatch.setattr(store, method, self._counted(method, getattr(store, method)))

    def _counted(self, method: str, call: Callable[..., object]) -> Callable[..., object]:
        def counted(*args: Any, **kwargs: Any) -> object:
            self.running.append(method)
            self.concurrency.append(self.running.count("acquire"))
            try:
                return call(*args, **kwargs)
            finally:
                self.running.remove(method)
                self.finished.append(method)

        return counted

    def during_heartbeats(self, count: int) -> Counter[str]:
        """Wait for `count` heartbeats, and return the calls of that time."""
        start = len(self.finished)
        until(lambda: self.finished[start:].count("heartbeat") >= count)
        return Counter(self.finished[start:])


@pytest.fixture
def calls(store: LockStore, monkeypatch: pytest.MonkeyPatch) -> CountedCalls:
    return CountedCalls(store, monkeypatch)


@pytest.fixture(autouse=True)
def _frequent_heartbeats(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(heartbeat, "INTERVAL_S", 0.1)


def enter(name: str, using: str, **options: Any) -> None:
    with lock(name, using=using, wait=60, **options):
        pass


async def enter_together(names: list[str], using: str, *, wait: float = 60) -> list[bool]:
    async def enter_one(name: str) -> bool:
        grant = await lock(name, using=using).aacquire(wait=wait)
        if grant is not None:
            await grant.arelease()
        return grant is not None

    return await asyncio.gather(*map(enter_one, names))


@contextmanager
def crowd() -> Iterator[ThreadPoolExecutor]:
    with ThreadPoolExecutor(CROWD) as threads:
        yield threads


@pytest.mark.cases(ci=2)
def test_idle_waiters_cost_one_call_for_each_heartbeat(
    store: LockStore, name: str, using: str, calls: CountedCalls
) -> None:
    names = [f"{name}:{number}" for number in range(5)]
    grants = [held(lock(each, using=using).acquire()) for each in names]
    with crowd() as threads:
        waits: list[Future[Any]] = [threads.submit(enter, each, using) for each in names * 3]
        waits.append(threads.submit(asyncio.run, enter_together(names * 3, using)))
        until(lambda: all(len(lock_info(store, each).waiters) == 6 for each in names))
        before = lock_info(store, names[0]).waiters[-1].until
        until(lambda: lock_info(store, names[0]).waiters[-1].until > before)

        # A waiter may also poll when its process starts to listen for notifications.
        until(lambda: calls.during_heartbeats(12).keys() == {"heartbeat"})
        for grant in grants:
            grant.release()
    for each in waits:
        each.result()


@pytest.mark.cases(ci=1)
def test_heartbeat_finds_a_lost_notification_and_wakes_only_its_waiter(
    store: LockStore, name: str, using: str, calls: CountedCalls, monkeypatch: pytest.MonkeyPatch
) -> None:
    @contextmanager
    def never_notified(_request: object) -> Iterator[Wakeup]:
        yield Wakeup()

    monkeypatch.setattr(store, "wakeup", never_notified)
    holder, requests = make_request(name, ttl_ms=60_000), [make_request(name) for _ in range(3)]
    store.acquire(holder, waiter_ttl_ms=0)
    with crowd() as threads:
        waits = []
        for request in requests:
            waits.append(threads.submit(acquisition.acquire, store, request, wait_s=60))
            until(lambda: len(lock_info(store, name).waiters) == len(waits))
        for previous, wait in zip([holder, *requests], waits, strict=False):
            store.release(previous)
            assert wait.result(20) is not None

    assert calls.finished.count("acquire") == 1 + 2 * len(requests)


@pytest.mark.cases(ci=1)
def test_heartbeat_survives_an_unexpected_error(
    store: LockStore, name: str, calls: CountedCalls
) -> None:
    failed = threading.Event()

    def fail_once_in_heartbeat() -> bool:
        if threading.current_thread().name == "concord-heartbeat" and not failed.is_set():
            failed.set()
            raise RuntimeError("unexpected")
        return False

    holder, request = make_request(name, ttl_ms=60_000), make_request(name)
    store.acquire(holder, waiter_ttl_ms=0)
    with crowd() as threads:
        wait = threads.submit(
            acquisition.acquire, store, request, wait_s=30, is_cancelled=fail_once_in_heartbeat
        )
        assert failed.wait(20)
        calls.during_heartbeats(2)
        store.release(holder)
        assert wait.result(20) is not None


def test_heartbeat_reports_the_requests_that_no_longer_wait(store: Any, name: str) -> None:
    holder, handed, waiting, unknown = (make_request(name) for _ in range(4))
    elsewhere = make_request(f"{name}:unused")
    for each in (holder, handed, waiting):
        store.acquire(each, waiter_ttl_ms=WAITER_TTL_MS)
    store.release(holder)

    known, unused = store.heartbeat(
        {holder.resource: [handed.id, waiting.id, unknown.id], elsewhere.resource: [elsewhere.id]},
        waiter_ttl_ms=60_000,
    )

    assert set(known.to_wake) == {handed.id, unknown.id}
    assert known.retry_after_ms <= 1_500
    assert set(unused.to_wake) == {elsewhere.id}
    assert lock_info(store, elsewhere.name).waiters == ()


@pytest.mark.parametrize("expires", ["holder", "first waiter"])
def test_heartbeat_serves_the_queue_behind_an_expired_claim(
    store: Any, name: str, expires: str
) -> None:
    holder = make_request(name, mode=LockMode.SHARED, ttl_ms=200 if expires == "holder" else 60_000)
    writer, reader = make_request(name), make_request(name, mode=LockMode.SHARED)
    store.acquire(holder, waiter_ttl_ms=0)
    store.acquire(writer, waiter_ttl_ms=60_000 if expires == "holder" else 200)
    store.acquire(reader, waiter_ttl_ms=60_000)
    served = writer if expires == "holder" else reader

    until(lambda: store.heartbeat({served.resource: [served.id]}, waiter_ttl_ms=60_000)[0].to_wake)

    expect_granted(store.acquire(served, waiter_ttl_ms=0))
    assert store.release(served) is ReleaseResult.RELEASED


@pytest.mark.cases(ci=1)
def test_crowd_that_joins_and_times_out_together_takes_turns(
    store: LockStore, name: str, using: str, calls: CountedCalls
) -> None:
    with lock(name, using=using), crowd() as threads:
        waits = [threads.submit(lock(name, using=using).acquire, wait=2) for _ in range(CROWD)]
        assert [each.result(60) for each in waits] == [None] * CROWD
        assert lock_info(store, name).waiters == ()

    joins_max = getattr(store, "joins_max", CROWD)
    assert max(calls.concurrency) <= joins_max + call_limits.POLLS_MAX


@pytest.mark.cases(ci=2)
async def test_crowd_of_tasks_leaves_threads_for_other_calls(
    store: LockStore, name: str, using: str, calls: CountedCalls
) -> None:
    async with lock(name, using=using):
        assert await enter_together([name] * CROWD, using, wait=2) == [False] * CROWD
        assert lock_info(store, name).waiters == ()

    assert max(calls.concurrency) <= call_limits.ASYNC_JOINS_MAX + call_limits.POLLS_MAX


@pytest.mark.cases(ci=2)
def test_crowd_that_is_woken_together_passes(store: LockStore, name: str, using: str) -> None:
    with crowd() as threads:
        waits = [threads.submit(barrier(name, CROWD, using=using).wait, 60) for _ in range(CROWD)]
        assert sorted(each.result(60) for each in waits) == list(range(CROWD))
        with lock(name, using=using):
            readers = [threads.submit(enter, name, using, shared=True) for _ in range(CROWD)]
            until(lambda: len(lock_info(store, name).waiters) == CROWD)
        for each in readers:
            each.result(60)
