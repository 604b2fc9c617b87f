"""Locks in ZooKeeper when the connection, the session or the server fails."""

import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from coordination import lock, registry
from coordination.exceptions import LockLost, NotOwner, OutcomeUnknown, StoreUnavailable
from coordination.kernel.timestamps import from_us
from coordination.locks.client import explicit_calls
from coordination.locks.client.grant import Grant
from coordination.locks.core.types import AcquiredLease, Granted, ReleaseResult
from coordination.locks.stores.zookeeper.store import ZooKeeperLocks
from tests.support.connections.own_zookeeper import LosingProxy, OwnZooKeeper
from tests.support.deadlines import SHORT_S, within
from tests.support.locks.store_requests import expect_granted, held, lock_info, make_request
from tests.support.locks.zookeeper_store import (
    SESSION_S,
    claims,
    client_of,
    end_session,
    frozen,
    own,
    timing_out,
    wait_until_initialized,
)
from tests.support.transactions.unfinished import end_holding
from tests.support.waiting import BEFORE_EXPIRY_S, pass_time, until

__all__ = ["own"]


def test_expired_session_loses_its_grant_at_once_and_frees_the_lock(
    own: ZooKeeperLocks, own_zookeeper: OwnZooKeeper
) -> None:
    grant = held(lock("a", ttl=60).acquire())
    end_session(own_zookeeper)

    assert grant.lost is not None
    with pytest.raises(LockLost, match="ZooKeeper"):
        grant.ensure_held()
    with lock("a", wait=20) as next_one:
        assert next_one.token > grant.token
    with pytest.raises(NotOwner):
        grant.release()


def test_grant_is_lost_on_disconnect_and_can_still_be_released(
    own_zookeeper: OwnZooKeeper, use: Callable[..., ZooKeeperLocks], root: str
) -> None:
    with LosingProxy(own_zookeeper.port) as proxy:
        use(f"{proxy.hosts}{root}")
        grant = held(lock("a", ttl=60).acquire())
        proxy.cut()

        until(lambda: grant.lost is not None, within_s=BEFORE_EXPIRY_S)
        until(lambda: bool(client_of().connected))
        grant.release()
        assert lock("a").info().holders == ()
        registry.zookeeper_store("zookeeper").close()


def test_grant_requested_before_a_disconnect_is_lost_too(own: ZooKeeperLocks) -> None:
    """The reply may arrive after all other grants were marked as lost."""
    request, sent_at = make_request("a"), time.monotonic()
    answer = expect_granted(own.acquire(request, waiter_ttl_ms=0))
    registry.zookeeper_store("zookeeper").close()

    taken = AcquiredLease(answer, sent_at)
    grant = Grant(
        request, taken, store=own, waited=0, max_hold_ms=10, renewals=None, releaser=explicit_calls
    )

    assert grant.lost is not None


@pytest.mark.alone
def test_a_silent_server_is_noticed_although_requests_are_sent(
    own_zookeeper: OwnZooKeeper, use: Callable[..., ZooKeeperLocks], root: str
) -> None:
    """kazoo treats requests as pings, and would wait forever for their replies."""
    own = use(f"{own_zookeeper.hosts}{root}", session_s=SESSION_S)
    wait_until_initialized(own)
    grant = held(lock("a", ttl=60, renew=False).acquire())
    with frozen(own_zookeeper), within(SESSION_S, slack_s=0):
        while grant.lost is None:
            with pytest.raises((StoreUnavailable, OutcomeUnknown)):
                own.renew([make_request("b")], deadline_ms=100)


def test_waiter_keeps_its_position_after_a_disconnect(
    own_zookeeper: OwnZooKeeper, use: Callable[..., ZooKeeperLocks], root: str
) -> None:
    with LosingProxy(own_zookeeper.port) as proxy, ThreadPoolExecutor(1) as thread:
        store = use(f"{proxy.hosts}{root}")
        first, behind = make_request("a", ttl_ms=60_000), make_request("a")
        expect_granted(store.acquire(first, waiter_ttl_ms=0))
        waiter = thread.submit(lambda: held(lock("a", wait=20).acquire()))
        until(lambda: len(lock_info(store, "a").waiters) == 1)
        store.acquire(behind, waiter_ttl_ms=20_000)
        before = [each.id for each in lock_info(store, "a").waiters]
        proxy.cut()
        until(lambda: bool(client_of().connected))

        assert [each.id for each in lock_info(store, "a").waiters] == before
        store.release(first)
        waiter.result(20).release()
        registry.zookeeper_store("zookeeper").close()


@pytest.mark.alone
def test_unreachable_server_raises_within_the_deadline(
    use: Callable[..., ZooKeeperLocks],
) -> None:
    use("127.0.0.1:1", deadline_s=SHORT_S)
    with within(SHORT_S), pytest.raises(StoreUnavailable, match="not connected"):
        lock("a").info()


def test_nonblocking_acquire_with_a_lost_reply_leaves_no_node(
    own: ZooKeeperLocks, own_zookeeper: OwnZooKeeper, root: str
) -> None:
    own.highest_token()
    with timing_out(own_zookeeper, own), pytest.raises((OutcomeUnknown, StoreUnavailable)):
        lock("a").acquire(wait=0)

    # A background job removes the claim, however late the server applies the request.
    assert lock("b").acquire(wait=0) is not None
    until(lambda: claims(own_zookeeper, root, "a") == [], within_s=BEFORE_EXPIRY_S)


def test_failed_nonblocking_acquire_leaves_no_node(
    own: ZooKeeperLocks, own_zookeeper: OwnZooKeeper, root: str
) -> None:
    with lock("a"):
        for _ in range(3):
            assert lock("a").acquire(wait=0) is None
            assert len(claims(own_zookeeper, root, "a")) == 1


def test_retry_recovers_a_grant_whose_reply_was_lost(
    own_zookeeper: OwnZooKeeper, use: Callable[..., ZooKeeperLocks], root: str
) -> None:
    with LosingProxy(own_zookeeper.port) as proxy:
        store = use(f"{proxy.hosts}{root}")
        expect_granted(store.acquire(make_request("other"), waiter_ttl_ms=0))
        request = make_request("a")
        proxy.lose_next()
        with pytest.raises(OutcomeUnknown):
            store.acquire(request, waiter_ttl_ms=0)
        assert proxy.lost.wait(20)
        (claim,) = claims(own_zookeeper, root, "a")
        until(lambda: bool(client_of().connected))

        again = expect_granted(store.acquire(request, waiter_ttl_ms=0))

        assert claims(own_zookeeper, root, "a") == [claim]
        assert again.token == lock_info(store, "a").token
        granted = [each for each in store.events() if each.resource.name == "a"]
        assert [(each.kind, each.token) for each in granted] == [("lock.granted", again.token)]
        registry.zookeeper_store("zookeeper").close()


def test_claim_of_another_session_is_not_adopted(
    own: ZooKeeperLocks,
    own_zookeeper: OwnZooKeeper,
    use: Callable[..., ZooKeeperLocks],
    root: str,
) -> None:
    """A node created by another session would disappear when that session ends."""
    request = make_request("a")
    with LosingProxy(own_zookeeper.port) as proxy:
        first = expect_granted(own.acquire(request, waiter_ttl_ms=0))
        settings_of_other = use(f"{proxy.hosts}{root}")

        again = expect_granted(settings_of_other.acquire(request, waiter_ttl_ms=0))

        assert again.token > first.token
        assert len(claims(own_zookeeper, root, "a")) == 1
        registry.zookeeper_store("zookeeper").close()


def test_release_with_a_lost_reply_can_be_retried(
    own_zookeeper: OwnZooKeeper, use: Callable[..., ZooKeeperLocks], root: str
) -> None:
    with LosingProxy(own_zookeeper.port) as proxy:
        store = use(f"{proxy.hosts}{root}")
        request = make_request("a")
        expect_granted(store.acquire(request, waiter_ttl_ms=0))
        proxy.lose_next()
        with pytest.raises(OutcomeUnknown):
            store.release(request)
        until(lambda: bool(client_of().connected))

        assert store.release(request) is ReleaseResult.RELEASED
        kinds = [each.kind for each in store.events()]
        assert kinds == ["lock.granted", "lock.released"]
        registry.zookeeper_store("zookeeper").close()


def test_renewal_with_a_lost_reply_is_found_on_retry(
    own_zookeeper: OwnZooKeeper, use: Callable[..., ZooKeeperLocks], root: str
) -> None:
    with LosingProxy(own_zookeeper.port) as proxy:
        store = use(f"{proxy.hosts}{root}")
        request = make_request("a", ttl_ms=60_000)
        first = expect_granted(store.acquire(request, waiter_ttl_ms=0))
        pass_time(0.01)
        proxy.lose_next()
        with pytest.raises(OutcomeUnknown):
            store.renew([request])
        until(lambda: bool(client_of().connected))

        (again,) = store.renew([request])

        assert isinstance(again, Granted)
        assert again.token == first.token
        assert first.until_us < again.until_us
        (holder,) = store.info(request.resource).holders
        assert holder.until == from_us(again.until_us)
        assert [each.kind for each in store.events()] == ["lock.granted", "lock.renewed"]
        registry.zookeeper_store("zookeeper").close()


def test_retried_force_release_spares_the_next_holder(
    own_zookeeper: OwnZooKeeper, use: Callable[..., ZooKeeperLocks], root: str
) -> None:
    with LosingProxy(own_zookeeper.port) as proxy:
        store = use(f"{proxy.hosts}{root}")
        holder, waiter = make_request("a"), make_request("a")
        token = expect_granted(store.acquire(holder, waiter_ttl_ms=0)).token
        store.acquire(waiter, waiter_ttl_ms=5_000)
        proxy.lose_next()

        assert lock.force_release("a", reason="stuck", actor="operator") == [token]
        assert proxy.lost.is_set()
        assert expect_granted(store.acquire(waiter, waiter_ttl_ms=5_000)).token > token
        registry.zookeeper_store("zookeeper").close()


def test_process_exits_while_a_generator_still_holds_a_lock(
    own: ZooKeeperLocks, own_zookeeper: OwnZooKeeper, root: str
) -> None:
    place = f"127.0.0.1:{own_zookeeper.port}{root}"
    end_holding("a", {"BACKEND": "zookeeper", "LOCATION": place})
    held(lock("a").acquire(wait=0)).release()


def test_generator_collected_during_a_cache_update_releases_its_lock(
    own: ZooKeeperLocks,
) -> None:
    def unfinished() -> Iterator[None]:
        with lock("a"):
            yield

    collected = unfinished()
    next(collected)
    with own._shared._mutex, own._shared.jobs._thread.mutex:
        collected.close()
    held(lock("a").acquire(wait=0)).release()
