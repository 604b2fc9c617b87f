"""Readers and writers."""

from coordination.locks.core.types import Blocked, ClaimState, LockMode
from coordination.locks.stores.protocol import LockStore
from tests.support.locks.store_requests import (
    WAITER_TTL_MS,
    expect_granted,
    lock_info,
    make_request,
)


def test_readers_share_and_a_writer_waits_for_all_of_them(store: LockStore, name: str) -> None:
    readers = [make_request(name, mode=LockMode.SHARED) for _ in range(2)]
    writer, late = make_request(name), make_request(name, mode=LockMode.SHARED)
    tokens = [expect_granted(store.acquire(each, waiter_ttl_ms=0)).token for each in readers]
    assert len(set(tokens)) == 2

    assert isinstance(store.acquire(writer, waiter_ttl_ms=WAITER_TTL_MS), Blocked)
    # A reader queues behind a waiting writer. Otherwise writers would starve.
    assert isinstance(store.acquire(late, waiter_ttl_ms=WAITER_TTL_MS), Blocked)
    store.release(readers[0])
    assert isinstance(store.acquire(writer, waiter_ttl_ms=WAITER_TTL_MS), Blocked)
    store.release(readers[1])
    assert expect_granted(store.acquire(writer, waiter_ttl_ms=WAITER_TTL_MS)).token > max(tokens)
    store.release(writer)
    assert expect_granted(store.acquire(late, waiter_ttl_ms=WAITER_TTL_MS)).token


def test_readers_at_the_head_of_the_queue_are_handed_the_lock_together(
    store: LockStore, name: str
) -> None:
    writer = make_request(name)
    readers = [make_request(name, mode=LockMode.SHARED) for _ in range(3)]
    store.acquire(writer, waiter_ttl_ms=0)
    for each in readers:
        store.acquire(each, waiter_ttl_ms=WAITER_TTL_MS)
    store.release(writer)

    assert [each.state for each in lock_info(store, name).holders] == [ClaimState.HANDED] * 3
