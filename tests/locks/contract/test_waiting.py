"""Queue order, handovers and cancelled waits."""

from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor

import pytest

from coordination.exceptions import InvalidArgument
from coordination.locks.api import Lock
from coordination.locks.core.types import Blocked, LockMode, ReleaseResult, RequestFinished
from coordination.locks.stores.protocol import LockStore
from tests.support.deadlines import within
from tests.support.locks.lock_stores import STORES, connected_store
from tests.support.locks.notifications import LONG_WAIT_S
from tests.support.locks.store_requests import (
    WAITER_TTL_MS,
    expect_granted,
    held,
    lock_info,
    make_request,
)
from tests.support.waiting import BEFORE_EXPIRY_S, pass_time, until

pytestmark = pytest.mark.cases(valkey="redis")


@pytest.fixture(params=[*STORES, "redis_cluster"])
def using(request: pytest.FixtureRequest) -> str:
    """Run this module on Redis Cluster as well as on the usual stores."""
    return connected_store(request)


def test_waiters_are_granted_in_fifo_order(
    made: Callable[..., Lock], threads: ThreadPoolExecutor
) -> None:
    first, order = made(), list[int]()
    held(first.acquire())

    def queue(number: int) -> None:
        with made(wait=10):
            order.append(number)

    waiting: list[Future[None]] = []
    for number in range(5):
        waiting.append(threads.submit(queue, number))
        until(lambda: len(first.info().waiters) == len(waiting))
    first.release()
    for each in waiting:
        each.result(20)

    assert order == [0, 1, 2, 3, 4]


def test_late_request_cannot_jump_the_queue(store: LockStore, name: str) -> None:
    holder, waiter, late = make_request(name), make_request(name), make_request(name)
    store.acquire(holder, waiter_ttl_ms=0)
    store.acquire(waiter, waiter_ttl_ms=WAITER_TTL_MS)
    store.release(holder)

    assert store.acquire(late, waiter_ttl_ms=0) == Blocked(
        position=None, retry_after_ms=pytest.approx(1, abs=1_500)
    )
    assert expect_granted(store.acquire(waiter, waiter_ttl_ms=WAITER_TTL_MS)).token


@pytest.mark.usefixtures("without_polling")
def test_waiter_is_woken_without_polling(
    made: Callable[..., Lock], threads: ThreadPoolExecutor
) -> None:
    first = made(ttl=600)
    held(first.acquire())
    waiter = threads.submit(lambda: held(made(wait=LONG_WAIT_S).acquire()))
    until(lambda: len(first.info().waiters) == 1)
    pass_time(0.1)
    first.release()

    grant = waiter.result(20)
    assert grant.waited >= 0.1
    grant.release()


def test_a_dead_waiter_is_skipped(store: LockStore, name: str) -> None:
    holder, dead, alive = make_request(name), make_request(name), make_request(name)
    store.acquire(holder, waiter_ttl_ms=0)
    store.acquire(dead, waiter_ttl_ms=50)
    store.acquire(alive, waiter_ttl_ms=WAITER_TTL_MS)
    pass_time(0.06)
    store.release(holder)

    assert expect_granted(store.acquire(alive, waiter_ttl_ms=WAITER_TTL_MS)).token
    assert store.acquire(dead, waiter_ttl_ms=0) != RequestFinished()


@pytest.mark.cases(ci=1)
def test_handover_to_a_dead_waiter_passes_to_the_next(
    made: Callable[..., Lock], store: LockStore, name: str, threads: ThreadPoolExecutor
) -> None:
    holder, dead = (make_request(name, ttl_ms=600_000) for _ in range(2))
    store.acquire(holder, waiter_ttl_ms=0)
    store.acquire(dead, waiter_ttl_ms=60_000)
    waiter = threads.submit(lambda: held(made(wait=LONG_WAIT_S).acquire()))
    until(lambda: len(lock_info(store, name).waiters) == 2)
    store.release(holder)

    waiter.result(BEFORE_EXPIRY_S).release()


@pytest.mark.cases(ci=1)
@pytest.mark.alone
def test_dead_holder_blocks_only_until_its_lease_expires(
    made: Callable[..., Lock], store: LockStore, name: str
) -> None:
    store.acquire(make_request(name, ttl_ms=500), waiter_ttl_ms=0)

    with within(0.5, slack_s=2):
        grant = held(made(wait=10).acquire())

    grant.release()


def test_timed_out_wait_leaks_no_grant(
    made: Callable[..., Lock], threads: ThreadPoolExecutor
) -> None:
    """This must hold however the timeout and the handover interleave."""
    for _ in range(20):
        first = made()
        held(first.acquire())
        waiter = threads.submit(made().acquire, wait=0.02)
        pass_time(0.018)
        first.release()
        taken = waiter.result(20)
        if taken is not None:
            taken.release()

        held(made().acquire(wait=0)).release()


def test_leaving_the_queue_advances_the_next_waiter(store: LockStore, name: str) -> None:
    holder, reader, waiter = (
        make_request(name),
        make_request(name),
        make_request(name, mode=LockMode.SHARED),
    )
    store.acquire(holder, waiter_ttl_ms=0)
    store.acquire(reader, waiter_ttl_ms=WAITER_TTL_MS)
    store.acquire(waiter, waiter_ttl_ms=WAITER_TTL_MS)

    assert store.release(reader) is ReleaseResult.LEFT
    assert [each.id for each in lock_info(store, name).waiters] == [waiter.id]
    store.release(holder)
    assert expect_granted(store.acquire(waiter, waiter_ttl_ms=WAITER_TTL_MS)).token


@pytest.mark.cases(ci=1)
def test_contending_threads_never_hold_the_lock_together(
    made: Callable[..., Lock], threads: ThreadPoolExecutor
) -> None:
    inside: list[int] = []
    tokens: list[int] = []

    def work(number: int) -> None:
        for _ in range(10):
            with made(wait=30) as grant:
                inside.append(number)
                assert inside == [number]
                tokens.append(grant.token)
                inside.remove(number)

    for each in [threads.submit(work, number) for number in range(8)]:
        each.result(60)

    assert len(tokens) == 80
    assert tokens == sorted(tokens)


def test_handover_to_a_leaving_waiter_passes_to_the_next(store: LockStore, name: str) -> None:
    holder, leaving, behind = make_request(name), make_request(name), make_request(name)
    store.acquire(holder, waiter_ttl_ms=0)
    store.acquire(leaving, waiter_ttl_ms=WAITER_TTL_MS)
    store.acquire(behind, waiter_ttl_ms=WAITER_TTL_MS)
    store.release(holder)

    assert store.release(leaving) is ReleaseResult.RELEASED
    assert expect_granted(store.acquire(behind, waiter_ttl_ms=WAITER_TTL_MS)).token


@pytest.mark.parametrize("queued", [True, False])
def test_delayed_duplicate_is_not_granted_after_cancellation(
    store: LockStore, name: str, queued: bool
) -> None:
    holder, gone = make_request(name), make_request(name)
    store.acquire(holder, waiter_ttl_ms=0)
    if queued:
        store.acquire(gone, waiter_ttl_ms=WAITER_TTL_MS)
    store.release(gone)
    store.release(holder)

    assert store.acquire(gone, waiter_ttl_ms=WAITER_TTL_MS) == RequestFinished()
    assert lock_info(store, name).holders == ()


def test_lock_object_cannot_be_shared_by_two_threads(
    made: Callable[..., Lock], threads: ThreadPoolExecutor
) -> None:
    holder, one = made(), made(wait=10)
    held(holder.acquire())
    waiter = threads.submit(lambda: held(one.acquire()))
    until(lambda: len(holder.info().waiters) == 1)

    with pytest.raises(InvalidArgument, match="already being acquired by this object"):
        one.acquire(wait=0)
    holder.release()
    waiter.result(20).release()
