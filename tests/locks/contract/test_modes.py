"""The PERMIT and PARTY modes, tested directly on the store."""

import secrets
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import pytest

from coordination.locks.client import acquisition
from coordination.locks.core.types import (
    Blocked,
    Granted,
    LockMode,
    LockRequest,
    ReleaseResult,
    RequestFinished,
    Resource,
    ResourceKind,
)
from coordination.locks.stores.protocol import LockStore
from tests.support.locks.store_requests import WAITER_TTL_MS, expect_granted, make_request
from tests.support.waiting import pass_time

pytestmark = pytest.mark.cases(valkey="redis")


def permit(name: str, limit: int, *, ttl_ms: int = 5_000) -> LockRequest:
    resource = Resource(ResourceKind.SEMAPHORE, name)
    return replace(
        make_request(name, mode=LockMode.PERMIT, ttl_ms=ttl_ms), resource=resource, limit=limit
    )


def party(name: str, limit: int) -> LockRequest:
    resource = Resource(ResourceKind.BARRIER, name)
    return replace(make_request(name, mode=LockMode.PARTY), resource=resource, limit=limit)


def test_holders_never_exceed_the_permits(store: LockStore, name: str) -> None:
    first, second, third = (permit(name, 2) for _ in range(3))
    tokens = [
        expect_granted(store.acquire(each, waiter_ttl_ms=0)).token for each in (first, second)
    ]
    assert len(set(tokens)) == 2

    assert isinstance(store.acquire(third, waiter_ttl_ms=WAITER_TTL_MS), Blocked)
    assert store.release(first) is ReleaseResult.RELEASED
    assert store.release(first) is ReleaseResult.RELEASED  # a retry does not free a second permit
    assert expect_granted(store.acquire(third, waiter_ttl_ms=WAITER_TTL_MS)).token > max(tokens)
    assert isinstance(store.acquire(permit(name, 2), waiter_ttl_ms=0), Blocked)


def test_permit_of_a_dead_holder_is_freed(store: LockStore, name: str) -> None:
    expect_granted(store.acquire(permit(name, 1, ttl_ms=50), waiter_ttl_ms=0))
    pass_time(0.06)

    expect_granted(store.acquire(permit(name, 1), waiter_ttl_ms=0))


def test_parties_are_granted_together_with_their_index(store: LockStore, name: str) -> None:
    here = [party(name, 3) for _ in range(3)]
    for each in here[:2]:
        waits = store.acquire(each, waiter_ttl_ms=WAITER_TTL_MS)
        assert isinstance(waits, Blocked)
        assert waits.retry_after_ms > 100  # no lease blocks a barrier party

    last = expect_granted(store.acquire(here[2], waiter_ttl_ms=WAITER_TTL_MS))
    others = [expect_granted(store.acquire(each, waiter_ttl_ms=WAITER_TTL_MS)) for each in here[:2]]

    assert [each.index for each in (*others, last)] == [0, 1, 2]
    assert len({each.token for each in (*others, last)}) == 3
    again = expect_granted(store.acquire(here[1], waiter_ttl_ms=WAITER_TTL_MS))
    assert (again.token, again.index) == (others[1].token, 1)


def test_barrier_is_reusable_while_the_last_party_leaves(store: LockStore, name: str) -> None:
    first, second = ([party(name, 2) for _ in range(2)] for _ in range(2))
    for each in (*first, *second):
        store.acquire(each, waiter_ttl_ms=WAITER_TTL_MS)

    found = [
        expect_granted(store.acquire(each, waiter_ttl_ms=WAITER_TTL_MS))
        for each in (*first, *second)
    ]

    assert [each.index for each in found] == [0, 1, 0, 1]
    assert [store.release(each) for each in first] == [ReleaseResult.RELEASED] * 2


def test_expired_parties_are_not_counted(store: LockStore, name: str) -> None:
    store.acquire(party(name, 2), waiter_ttl_ms=30)
    pass_time(0.05)
    alone = party(name, 2)

    assert isinstance(store.acquire(alone, waiter_ttl_ms=WAITER_TTL_MS), Blocked)
    assert store.release(alone) is ReleaseResult.LEFT
    assert store.acquire(alone, waiter_ttl_ms=WAITER_TTL_MS) == RequestFinished()


def test_party_without_wait_completes_the_barrier_or_is_not_queued(
    store: LockStore, name: str
) -> None:
    assert isinstance(store.acquire(party(name, 2), waiter_ttl_ms=0), Blocked)
    store.acquire(party(name, 2), waiter_ttl_ms=WAITER_TTL_MS)

    assert expect_granted(store.acquire(party(name, 2), waiter_ttl_ms=0)).index == 1


def test_parties_that_wait_are_woken(
    store: LockStore, name: str, threads: ThreadPoolExecutor
) -> None:
    def come(_: int) -> int:
        taken = acquisition.acquire(store, party(name, 4), wait_s=10)
        assert taken is not None
        assert isinstance(taken[0], Granted)
        return taken[0].index

    assert sorted(threads.map(come, range(8))) == [0, 0, 1, 1, 2, 2, 3, 3]


def test_kinds_with_the_same_name_are_independent(store: LockStore) -> None:
    name = secrets.token_hex(4)

    expect_granted(store.acquire(make_request(name), waiter_ttl_ms=0))
    expect_granted(store.acquire(permit(name, 1), waiter_ttl_ms=0))
    assert isinstance(store.acquire(party(name, 2), waiter_ttl_ms=0), Blocked)
