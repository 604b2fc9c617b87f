"""Deadlocks are detected and one waiter is aborted."""

import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest

from coordination import lock, semaphore
from coordination.exceptions import Deadlock
from coordination.locks.api import Lock


@pytest.fixture
def part(name: str, using: str) -> Callable[[str], Lock]:
    """Return a factory for locks whose names start with this test's name."""
    return lambda suffix: lock(f"{name}:{suffix}", using=using, wait=30)


def crossing(
    one: Callable[[str], Lock], order: str, met: threading.Barrier
) -> tuple[str, Deadlock | None]:
    """Acquire two locks in order, the second only after every thread holds its first."""
    with one(order[0]):
        met.wait(20)
        try:
            with one(order[1]):
                return "through", None
        except Deadlock as deadlock:
            return "gave way", deadlock


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("orders", [("ab", "ba"), ("ab", "bc", "ca")])
def test_one_deadlocked_waiter_is_aborted_and_the_others_proceed(
    part: Callable[[str], Lock], orders: tuple[str, ...], threads: ThreadPoolExecutor
) -> None:
    met = threading.Barrier(len(orders))
    running = [threads.submit(crossing, part, order, met) for order in orders]
    results = [each.result(20) for each in running]

    assert sorted(outcome for outcome, _ in results) == [
        "gave way",
        *["through"] * (len(orders) - 1),
    ]
    (told,) = [deadlock for _, deadlock in results if deadlock is not None]
    assert told.applied is False
    assert len(told.cycle) == len(orders)
    assert str(told).count(" waits for lock ") == len(orders)
    for letter in "abc":
        assert part(letter).info().waiters == part(letter).info().holders == ()


@pytest.mark.cases(ci=1)
def test_thread_waiting_for_its_own_lock_gets_deadlock(made: Callable[..., Lock]) -> None:
    with made():
        with pytest.raises(Deadlock, match=r"waits for lock .* blocked by"):
            made(wait=30).acquire()


@pytest.mark.cases(ci=1)
def test_a_cycle_through_a_semaphore_is_found(
    part: Callable[[str], Lock], name: str, using: str, threads: ThreadPoolExecutor
) -> None:
    met = threading.Barrier(2)

    def lock_first() -> str:
        with part("a"):
            met.wait(20)
            with semaphore(name, permits=1, using=using, wait=30):
                return "through"

    def permit_first() -> str:
        with semaphore(name, permits=1, using=using):
            met.wait(20)
            with part("a"):
                return "through"

    running = [threads.submit(lock_first), threads.submit(permit_first)]
    errors = [each.exception(20) for each in running]

    assert sorted(type(error).__name__ for error in errors) == ["Deadlock", "NoneType"]


@pytest.mark.cases(ci=1)
async def test_asyncio_task_gets_deadlock(made: Callable[..., Lock]) -> None:
    async with made():
        with pytest.raises(Deadlock):
            await made(wait=30).aacquire()
