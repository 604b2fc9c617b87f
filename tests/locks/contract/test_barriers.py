"""The `barrier()` API."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import pytest

from coordination import barrier
from coordination.exceptions import InvalidArgument, LockTimeout
from coordination.locks.barriers import Barrier
from coordination.locks.core.types import Blocked, LockMode, LockRequest, Resource, ResourceKind
from coordination.locks.stores.protocol import LockStore
from tests.support.locks.store_requests import expect_granted, make_request
from tests.support.waiting import pass_time, until


@pytest.fixture
def gate(using: str, name: str) -> Callable[..., Barrier]:
    """Return a factory for barriers with this test's name."""

    def make(parties: int = 3) -> Barrier:
        return barrier(name, parties=parties, using=using)

    return make


@pytest.mark.cases(quick="all")
def test_parties_pass_together_and_get_their_arrival_order(
    gate: Callable[..., Barrier], threads: ThreadPoolExecutor
) -> None:
    waiting = []
    for number in range(2):
        waiting.append(threads.submit(gate().wait, 10))
        until(lambda number=number: len(gate().info().waiters) == number + 1)
    assert not any(each.done() for each in waiting)

    assert gate().wait(10) == 2
    assert [each.result(20) for each in waiting] == [0, 1]


def test_a_barrier_may_be_used_again_at_once(
    gate: Callable[..., Barrier], threads: ThreadPoolExecutor
) -> None:
    def rounds() -> list[int]:
        return [gate(4).wait(20) for _ in range(5)]

    indexes = [each.result(60) for each in [threads.submit(rounds) for _ in range(4)]]

    assert [sorted(places) for places in zip(*indexes, strict=True)] == [[0, 1, 2, 3]] * 5


def test_lone_party_times_out_and_leaves_the_queue(gate: Callable[..., Barrier]) -> None:
    with pytest.raises(LockTimeout, match=r"fewer than 3 parties.* 0\.05 s"):
        gate().wait(0.05)
    with pytest.raises(LockTimeout):
        gate().wait(0)
    assert gate().info().waiters == ()
    assert gate(1).wait(0) == 0


def party(name: str) -> LockRequest:
    return replace(
        make_request(name),
        resource=Resource(ResourceKind.BARRIER, name),
        mode=LockMode.PARTY,
        limit=2,
    )


def test_dead_party_is_not_counted(store: LockStore, name: str) -> None:
    dead, first, second = (party(name) for _ in range(3))
    store.acquire(replace(dead, limit=4), waiter_ttl_ms=50)
    pass_time(0.06)

    assert isinstance(store.acquire(first, waiter_ttl_ms=5_000), Blocked)
    assert expect_granted(store.acquire(second, waiter_ttl_ms=5_000)).index == 1
    assert expect_granted(store.acquire(first, waiter_ttl_ms=5_000)).index == 0


def test_mismatched_party_count_is_rejected(
    gate: Callable[..., Barrier], threads: ThreadPoolExecutor
) -> None:
    first = threads.submit(gate(3).wait, 20)
    until(lambda: len(gate().info().waiters) == 1)
    for parties in (2, 4):
        with pytest.raises(InvalidArgument, match=f"3 parties, not {parties}"):
            gate(parties).wait(20)
    assert len(gate().info().waiters) == 1
    second = threads.submit(gate(3).wait, 20)
    until(lambda: len(gate().info().waiters) == 2)

    assert gate(3).wait(20) == 2
    assert [first.result(20), second.result(20)] == [0, 1]
    assert gate(1).wait(20) == 0  # the barrier has no waiters left


@pytest.mark.cases(ci=1)
def test_party_that_polls_late_does_not_rejoin(store: LockStore, name: str) -> None:
    first, second = (party(name) for _ in range(2))
    store.acquire(first, waiter_ttl_ms=20_000)
    expect_granted(store.acquire(second, waiter_ttl_ms=20_000))
    pass_time(1.6)  # longer than the handover timeout of a lock

    assert expect_granted(store.acquire(first, waiter_ttl_ms=20_000)).index == 0


async def test_tasks_meet_at_a_barrier(gate: Callable[..., Barrier]) -> None:
    import asyncio

    places = await asyncio.gather(*(gate(5).wait_async(10) for _ in range(5)))

    assert sorted(places) == [0, 1, 2, 3, 4]


@pytest.mark.parametrize("parties", [0, None, 2.0])
def test_a_bad_number_of_parties_is_refused(gate: Callable[..., Barrier], parties: int) -> None:
    with pytest.raises(InvalidArgument, match="parties must be an int from 1"):
        gate(parties)
