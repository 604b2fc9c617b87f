"""What ZooKeeper's waiters send: for a handover, and for heartbeats."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace

import pytest

from coordination.locks.core.types import (
    Blocked,
    Granted,
    LockMode,
    LockRequest,
    Resource,
    ResourceKind,
)
from coordination.locks.stores.zookeeper import release, wait_queue
from coordination.locks.stores.zookeeper.acquisition import AcquireOperation
from coordination.locks.stores.zookeeper.store import ZooKeeperLocks
from tests.support.connections.own_zookeeper import OwnZooKeeper
from tests.support.locks.store_requests import expect_granted, lock_info, make_request
from tests.support.locks.zookeeper_store import client_of, own
from tests.support.waiting import until

__all__ = ["own"]

TTL_MS = 60_000


@pytest.fixture
def store(own: ZooKeeperLocks, own_zookeeper: OwnZooKeeper, use, root, monkeypatch):
    """Return a store with generous timeouts, whose background jobs send no requests."""
    monkeypatch.setattr(release, "HANDOVER_CHECK_S", 600)
    return use(f"{own_zookeeper.hosts}{root}", deadline_s=20, session_s=20)


def queued(store: ZooKeeperLocks, count: int, name: str = "a", **changes) -> list[LockRequest]:
    requests = [replace(make_request(name, ttl_ms=TTL_MS), **changes) for _ in range(count)]
    for request in requests:
        store.acquire(request, waiter_ttl_ms=TTL_MS)
    return requests


@contextmanager
def sending(store: ZooKeeperLocks, count: int) -> Iterator[None]:
    """Assert that the block sends `count` requests."""
    store._shared.clock.invalidate()
    store._shared.start_operation().now()  # or the block might have to read the leader's clock
    before = client_of()._connection._xid
    yield
    assert client_of()._connection._xid - before == count


def test_handover_needs_only_the_waiters_write(store: ZooKeeperLocks) -> None:
    holder, first = queued(store, 2)
    with sending(store, 3):  # read the queue, add the claim, and watch the claim ahead
        (second,) = queued(store, 1)
    with store.wakeup(second) as wakeup:
        store.release(holder)
        token = expect_granted(store.acquire(first, waiter_ttl_ms=TTL_MS)).token
        assert wakeup.wait(20)
        with sending(store, 1):
            assert store.acquire(second, waiter_ttl_ms=TTL_MS).position == 1

        store.release(first)

        assert wakeup.wait(20)
        with sending(store, 1):
            assert expect_granted(store.acquire(second, waiter_ttl_ms=TTL_MS)).token > token


@pytest.mark.parametrize("is_refreshed", [False, True])
def test_waiter_ahead_that_leaves_does_not_free_the_lock(store, is_refreshed: bool) -> None:
    holder, first, second = queued(store, 3)
    with store.wakeup(second) as wakeup:
        if is_refreshed:
            store.acquire(first, waiter_ttl_ms=2 * TTL_MS)
            assert wakeup.wait(20)
            assert store.acquire(second, waiter_ttl_ms=TTL_MS).position == 2
        store.release(first)
        assert wakeup.wait(20)

        assert isinstance(store.acquire(second, waiter_ttl_ms=TTL_MS), Blocked)
    assert [each.id for each in lock_info(store, "a").holders] == [holder.id]


def test_waiter_does_not_overtake_one_that_joined_after_its_read(store: ZooKeeperLocks) -> None:
    (holder,), late = queued(store, 1), make_request("a", ttl_ms=TTL_MS)
    op = store._shared.start_operation()
    outdated = wait_queue.read_queue(store._shared, op, holder.resource)
    (between,) = queued(store, 1)
    AcquireOperation(store._shared, op, late, waiter_ttl_ms=TTL_MS)._append_claim(outdated)

    with store.wakeup(late) as wakeup:
        store.release(holder)
        assert wakeup.wait(20)

        assert isinstance(store.acquire(late, waiter_ttl_ms=TTL_MS), Blocked)
    expect_granted(store.acquire(between, waiter_ttl_ms=TTL_MS))


def test_heartbeat_extends_many_waiters_with_a_few_requests(store: ZooKeeperLocks) -> None:
    _, *waiters = queued(store, 1 + 2 * wait_queue.BATCH)
    ids = {waiters[0].resource: [each.id for each in waiters]}
    before = max(each.until for each in lock_info(store, "a").waiters)

    with sending(store, 5):  # the queue, two writes, the holder and the first waiter
        (reply,) = store.heartbeat(ids, waiter_ttl_ms=4 * TTL_MS)
    with sending(store, 3):
        store.heartbeat(ids, waiter_ttl_ms=4 * TTL_MS)

    assert not reply.to_wake
    assert min(each.until for each in lock_info(store, "a").waiters) > before


def test_semaphore_waiter_sleeps_through_a_heartbeat_and_keeps_its_watch(store) -> None:
    resource = Resource(ResourceKind.SEMAPHORE, "a")
    holder, first, second = queued(store, 3, mode=LockMode.PERMIT, resource=resource)
    with store.wakeup(second) as wakeup:
        (reply,) = store.heartbeat({resource: [second.id]}, waiter_ttl_ms=4 * TTL_MS)
        assert (reply.to_wake, wakeup.wait(0)) == (set(), False)

        store.release(first)
        store.release(holder)

        assert wakeup.wait(20)
    expect_granted(store.acquire(second, waiter_ttl_ms=TTL_MS))


def test_heartbeat_wakes_a_waiter_whose_node_another_process_wrote(
    store: ZooKeeperLocks, own_zookeeper: OwnZooKeeper
) -> None:
    _, waiter = queued(store, 2)
    ids, path = {waiter.resource: [waiter.id]}, store._shared.own_claim(waiter.id).claim.path
    with own_zookeeper.client() as other:
        other.set(path, other.get(path)[0])

    assert store.heartbeat(ids, waiter_ttl_ms=4 * TTL_MS)[0].to_wake == {waiter.id}
    store.acquire(waiter, waiter_ttl_ms=TTL_MS)
    assert not store.heartbeat(ids, waiter_ttl_ms=4 * TTL_MS)[0].to_wake


def test_heartbeat_drops_a_stalled_waiter_whose_turn_has_come(store: ZooKeeperLocks) -> None:
    holder, _stalled, waiter = queued(store, 3)
    store.release(holder)

    until(lambda: store.heartbeat({waiter.resource: [waiter.id]}, waiter_ttl_ms=TTL_MS)[0].to_wake)

    expect_granted(store.acquire(waiter, waiter_ttl_ms=TTL_MS))


def test_party_joins_a_barrier_without_reading_the_other_parties(store: ZooKeeperLocks) -> None:
    party = {"mode": LockMode.PARTY, "limit": 60, "resource": Resource(ResourceKind.BARRIER, "a")}
    queued(store, 20, **party)

    with sending(store, 6):
        queued(store, 1, **party)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    ("kind", "mode"),
    [
        (ResourceKind.BARRIER, LockMode.PARTY),
        (ResourceKind.LOCK, LockMode.SHARED),
        (ResourceKind.SEMAPHORE, LockMode.PERMIT),
    ],
)
def test_steady_arrivals_do_not_starve_a_request(
    store: ZooKeeperLocks, monkeypatch: pytest.MonkeyPatch, kind: ResourceKind, mode: LockMode
) -> None:
    read_queue, rivals = wait_queue.read_queue, []

    def join():
        request = replace(make_request("a", mode=mode), resource=Resource(kind, "a"), limit=60)
        return store.acquire(request, waiter_ttl_ms=TTL_MS)

    def read_and_be_overtaken(*args):
        queue = read_queue(*args)
        assert len(rivals) < 5
        with monkeypatch.context() as patch:
            patch.setattr(wait_queue, "read_queue", read_queue)
            rivals.append(join())
        return queue

    join()
    monkeypatch.setattr(wait_queue, "read_queue", read_and_be_overtaken)

    assert isinstance(join(), Blocked if mode is LockMode.PARTY else Granted)
    assert rivals
