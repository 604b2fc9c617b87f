"""Semaphores, shared locks and barriers, tested directly on the ZooKeeper store."""

import secrets
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace

import pytest

from coordination.locks.core.types import (
    Blocked,
    ClaimState,
    Granted,
    LockMode,
    LockRequest,
    ReleaseResult,
    Resource,
    ResourceKind,
)
from coordination.locks.stores.backends import lock_store
from coordination.locks.stores.zookeeper.store import ZooKeeperLocks
from coordination.runtime.wakeup import Wakeup
from tests.support.locks.store_requests import expect_granted, make_request
from tests.support.waiting import BEFORE_EXPIRY_S, pass_time, until

STAY_MS = 5_000


@pytest.fixture
def store(zookeeper_store: str) -> ZooKeeperLocks:
    locks = lock_store(zookeeper_store)
    assert isinstance(locks, ZooKeeperLocks)
    return locks


@pytest.fixture
def name() -> str:
    return f"test:{secrets.token_hex(6)}"


def permit(name: str, limit: int, *, ttl_ms: int = 5_000) -> LockRequest:
    asking = make_request(name, mode=LockMode.PERMIT, ttl_ms=ttl_ms)
    return replace(asking, limit=limit, resource=Resource(ResourceKind.SEMAPHORE, name))


def member(name: str, limit: int) -> LockRequest:
    asking = make_request(name, mode=LockMode.PARTY)
    return replace(asking, limit=limit, resource=Resource(ResourceKind.BARRIER, name))


@contextmanager
def listening(store: ZooKeeperLocks, request: LockRequest) -> Iterator[Wakeup]:
    """Register a request's wakeup and consume any earlier notification."""
    with store.wakeup(request) as wakeup:
        wakeup.wait(0)
        yield wakeup


def ask(store: ZooKeeperLocks, request: LockRequest, *, waiter_ttl_ms: int = STAY_MS) -> object:
    return store.acquire(request, waiter_ttl_ms=waiter_ttl_ms)


def told(store: ZooKeeperLocks, *, after: int) -> list[tuple[str, str]]:
    return [(each.kind, each.id) for each in store.events(after=after)]


def test_holders_never_exceed_the_permits(store: ZooKeeperLocks, name: str) -> None:
    holders = [permit(name, 3) for _ in range(3)]
    tokens = [expect_granted(ask(store, each, waiter_ttl_ms=0)).token for each in holders]
    assert tokens == sorted(set(tokens))

    late = permit(name, 3)
    assert isinstance(ask(store, late, waiter_ttl_ms=0), Blocked)
    assert len(store.info(late.resource).holders) == 3
    store.release(holders[1])
    assert expect_granted(ask(store, late, waiter_ttl_ms=0)).token > tokens[-1]


def test_permits_are_granted_in_fifo_order(store: ZooKeeperLocks, name: str) -> None:
    holders = [permit(name, 2) for _ in range(2)]
    waiters = [permit(name, 2) for _ in range(3)]
    for each in (*holders, *waiters):
        ask(store, each)

    assert isinstance(ask(store, permit(name, 2), waiter_ttl_ms=0), Blocked)
    store.release(holders[1])
    assert ask(store, waiters[1]) == Blocked(
        position=1, retry_after_ms=pytest.approx(1_000, abs=6_000)
    )
    assert isinstance(ask(store, waiters[0]), Granted)
    store.release(holders[0])
    assert isinstance(ask(store, waiters[1]), Granted)
    assert isinstance(ask(store, waiters[2]), Blocked)


def test_only_the_next_permit_waiter_is_woken(store: ZooKeeperLocks, name: str) -> None:
    holder, first, second = permit(name, 1), permit(name, 1), permit(name, 1)
    for each in (holder, first, second):
        ask(store, each)
    with listening(store, first) as woken, listening(store, second) as asleep:
        for each in (first, second):
            ask(store, each)
        store.release(holder)

        assert woken.wait(BEFORE_EXPIRY_S)
        assert not asleep.wait(0.1)
    assert isinstance(ask(store, first), Granted)


def test_permit_of_a_dead_holder_is_freed(store: ZooKeeperLocks, name: str) -> None:
    living, dead, waiter = permit(name, 2), permit(name, 2, ttl_ms=50), permit(name, 2)
    for each in (living, dead):
        expect_granted(ask(store, each))
    pass_time(0.06)

    assert isinstance(ask(store, waiter), Granted)
    assert store.release(dead) is ReleaseResult.LOST
    assert store.release(living) is ReleaseResult.RELEASED


def test_parties_are_granted_together_with_their_index(store: ZooKeeperLocks, name: str) -> None:
    members = [member(name, 3) for _ in range(3)]
    for each in members[:2]:
        assert isinstance(ask(store, each), Blocked)
    with listening(store, members[0]) as woken:
        ask(store, members[0])
        last = expect_granted(ask(store, members[2]))
        assert woken.wait(BEFORE_EXPIRY_S)

    assert last.index == 2
    assert [expect_granted(ask(store, each)).index for each in members] == [0, 1, 2]


def test_a_barrier_may_be_used_again_before_everybody_left_it(
    store: ZooKeeperLocks, name: str
) -> None:
    rounds = [[member(name, 2) for _ in range(2)] for _ in range(3)]
    indexes = []
    for members in rounds:
        for each in members:
            ask(store, each)
        indexes.append([expect_granted(ask(store, each)).index for each in members])

    assert indexes == [[0, 1]] * 3


def test_barrier_party_that_cancelled_is_not_counted(store: ZooKeeperLocks, name: str) -> None:
    gone, dead, one, other = (member(name, 2) for _ in range(4))
    ask(store, gone)
    assert store.release(gone) is ReleaseResult.LEFT
    ask(store, dead, waiter_ttl_ms=50)
    pass_time(0.06)

    assert isinstance(ask(store, one), Blocked)
    assert expect_granted(ask(store, other)).index == 1
    assert expect_granted(ask(store, one)).index == 0


def test_a_reader_is_woken_by_the_writer_in_front_and_not_by_readers(
    store: ZooKeeperLocks, name: str
) -> None:
    reader, writer, late = (
        make_request(name, mode=mode)
        for mode in (LockMode.SHARED, LockMode.EXCLUSIVE, LockMode.SHARED)
    )
    for each in (reader, writer, late):
        ask(store, each)
    with listening(store, late) as woken:
        ask(store, late)
        store.release(reader)
        assert not woken.wait(0.1)
        expect_granted(ask(store, writer))
        store.release(writer)
        assert woken.wait(BEFORE_EXPIRY_S)
    assert isinstance(ask(store, late), Granted)


@pytest.mark.parametrize("mode", list(LockMode))
def test_a_waiter_does_not_wake_itself(store: ZooKeeperLocks, name: str, mode: LockMode) -> None:
    """Keeping its position writes the waiter's own node, which it may be watching."""
    limit = 3 if mode is LockMode.PARTY else 1
    holder, waiter = make_request(name), replace(make_request(name, mode=mode), limit=limit)
    expect_granted(ask(store, holder))
    with listening(store, waiter) as wakeup:
        for _ in range(3):
            assert isinstance(ask(store, waiter), Blocked)
        assert not wakeup.wait(0.2)


def test_contended_lists_only_locks_with_waiters(store: ZooKeeperLocks, name: str) -> None:
    holder, waiter, alone = make_request(name), make_request(name), make_request(f"{name}:alone")
    for each in (holder, waiter, alone):
        ask(store, each)

    found = {each.resource: each for each in store.contended()}

    assert [each.id for each in found[holder.resource].waiters] == [waiter.id]
    assert alone.resource not in found


def test_waiter_whose_turn_has_come_is_reported_as_handed(store: ZooKeeperLocks, name: str) -> None:
    holder, waiter = make_request(name), make_request(name)
    for each in (holder, waiter):
        ask(store, each)
    last = -1
    while page := store.events(after=last):
        last = page[-1].position
    store.release(holder)

    (claimant,) = store.info(holder.resource).holders
    assert (claimant.id, claimant.state, claimant.token) == (waiter.id, ClaimState.HANDED, None)
    until(lambda: ("lock.handed", waiter.id) in told(store, after=last))
    assert expect_granted(ask(store, waiter)).token
    assert store.info(holder.resource).holders[0].state is ClaimState.HELD


def test_many_threads_are_woken_without_polling(store: ZooKeeperLocks, name: str) -> None:
    """No thread polls, so a lost notification would cause a delay of seconds."""
    order: list[int] = []
    requests = [make_request(name, ttl_ms=30_000) for _ in range(6)]
    for request in requests:
        ask(store, request, waiter_ttl_ms=30_000)

    def take(number: int, wakeup: Wakeup) -> None:
        while not isinstance(ask(store, requests[number], waiter_ttl_ms=30_000), Granted):
            assert wakeup.wait(20)
        order.append(number)
        store.release(requests[number])

    def work(number: int) -> None:
        with store.wakeup(requests[number]) as wakeup:
            take(number, wakeup)

    threads = [threading.Thread(target=work, args=(number,)) for number in range(6)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(20)
    assert order == list(range(6))
