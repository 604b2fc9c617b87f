"""Processes that end, or fork, while they hold a lock in ZooKeeper or wait for it."""

import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

from coordination import lock
from coordination.exceptions import NotOwner
from coordination.locks.stores.zookeeper.store import ZooKeeperLocks
from tests.support.connections.own_zookeeper import OwnZooKeeper
from tests.support.locks.notifications import LONG_WAIT_S, acquire_when_woken
from tests.support.locks.store_requests import held, lock_info
from tests.support.locks.zookeeper_store import (
    client_of,
    end_session,
    other_process,
    own,
)
from tests.support.runtime.forked_child import fork, succeeded
from tests.support.runtime.interrupted_conditions import interrupted_conditions
from tests.support.waiting import BEFORE_EXPIRY_S, until

__all__ = ["own"]


def test_lock_of_a_killed_process_is_freed_when_its_session_expires(
    own: ZooKeeperLocks, own_zookeeper: OwnZooKeeper, root: str
) -> None:
    with other_process(own_zookeeper.hosts + root, "hold") as holder:
        token = lock_info(own, "a").token
        assert token is not None
        holder.send_signal(signal.SIGKILL)

        grant = acquire_when_woken(lock("a"))  # its lease is a minute

    assert grant.token > token
    own.reconcile()
    assert [(each.kind, each.token) for each in own.events() if each.token == token] == [
        ("lock.granted", token),
        ("lock.expired", token),
    ]


def test_a_killed_waiter_is_skipped(
    own: ZooKeeperLocks, own_zookeeper: OwnZooKeeper, root: str
) -> None:
    holder = held(lock("a", ttl=60).acquire())
    with other_process(own_zookeeper.hosts + root, "wait") as dead:
        until(lambda: len(lock_info(own, "a").waiters) == 1)
        with ThreadPoolExecutor(1) as thread:
            waiter = thread.submit(lambda: held(lock("a", wait=20).acquire()))
            until(lambda: len(lock_info(own, "a").waiters) == 2)
            dead.send_signal(signal.SIGKILL)
            holder.release()
            waiter.result(BEFORE_EXPIRY_S).release()


@pytest.mark.usefixtures("without_polling")
def test_clean_exit_frees_locks_at_once(
    own: ZooKeeperLocks, own_zookeeper: OwnZooKeeper, root: str
) -> None:
    with other_process(own_zookeeper.hosts + root, "hold") as holder:
        with ThreadPoolExecutor(1) as thread:
            waiter = thread.submit(lambda: held(lock("a", wait=LONG_WAIT_S).acquire()))
            until(lambda: len(lock_info(own, "a").waiters) == 1)
            token = lock_info(own, "a").token
            assert holder.stdin is not None
            holder.stdin.close()
            holder.wait(20)
            assert lock_info(own, "a").token != token  # without waiting for the session to expire
            waiter.result(20).release()


def test_a_forked_child_does_not_hold_what_its_parent_holds(own: ZooKeeperLocks) -> None:
    one = lock("a", ttl=2)
    grant = held(one.acquire())

    def work() -> bool:
        try:
            grant.release()
        except NotOwner:
            return grant.lost is not None and lock("a").acquire(wait=0) is None
        return False

    assert succeeded(fork(work))
    assert grant.lost is None
    renewed_until = grant.expires_at
    until(lambda: grant.expires_at > renewed_until)
    grant.release()


def test_a_forked_child_has_a_session_of_its_own(own: ZooKeeperLocks) -> None:
    own.highest_token()
    session = client_of().client_id[0]

    def work() -> bool:
        grant = held(lock("b").acquire())
        return client_of().client_id[0] != session and grant.lost is None

    assert succeeded(fork(work))
    assert client_of().connected


def test_waiter_rejoins_after_its_session_expires(
    own: ZooKeeperLocks, own_zookeeper: OwnZooKeeper, root: str
) -> None:
    """Its node is gone, so it rejoins behind the waiters of other sessions."""
    with other_process(own_zookeeper.hosts + root, "hold") as holder:
        with ThreadPoolExecutor(1) as thread:
            waiter = thread.submit(lambda: held(lock("a", wait=20).acquire()))
            until(lambda: len(lock_info(own, "a").waiters) == 1)
            end_session(own_zookeeper)
            until(lambda: bool(client_of().connected) and len(lock_info(own, "a").waiters) == 1)
            holder.terminate()
            waiter.result(20).release()


def test_an_exception_from_a_signal_leaves_nothing_locked(own: ZooKeeperLocks) -> None:
    first = held(lock("a").acquire())
    with interrupted_conditions():
        lock("a").info()
    first.release()
