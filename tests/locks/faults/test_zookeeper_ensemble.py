"""Locks on a three-server ZooKeeper ensemble whose servers are killed or frozen."""

import signal
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from coordination import lock, registry
from coordination.exceptions import (
    CoordinationError,
    LockLost,
    NotOwner,
    OutcomeUnknown,
    StoreUnavailable,
)
from coordination.locks.client.grant import Grant
from coordination.locks.stores.zookeeper.store import ZooKeeperLocks
from tests.support.connections.own_zookeeper import OwnZooKeeper
from tests.support.deadlines import SHORT_S, short_deadline, within
from tests.support.locks.store_requests import held, lock_info
from tests.support.locks.zookeeper_ensemble import (
    Ensemble,
    highest_token_with_retries,
)
from tests.support.locks.zookeeper_store import (
    claims,
    client_of,
    end_session,
    other_process,
)
from tests.support.waiting import BEFORE_EXPIRY_S, pass_time, until

SESSION_S = 4.0
ELECTION_S = 20.0
"""A generous upper bound for a leader election."""


@pytest.fixture
def store(ensemble: Ensemble, use: Callable[..., ZooKeeperLocks], root: str) -> ZooKeeperLocks:
    """Return a lock store in the ensemble, under a root node for this test."""
    made = use(f"{ensemble.hosts}{root}", deadline_s=2, session_s=SESSION_S)
    highest_token_with_retries(made)
    return made


def retry_until_reachable(call: Callable[[], object]) -> object:
    """Retry `call` until the ensemble responds."""
    return until(lambda: [call()], retry_on=(StoreUnavailable, OutcomeUnknown))[0]


def waiting(store: ZooKeeperLocks, threads: ThreadPoolExecutor) -> Callable[[], Grant]:
    """Queue a waiter for the lock `a`, and return a function that waits for its grant."""

    def wait() -> Grant:
        granted = retry_until_reachable(lambda: lock("a", ttl=60, wait=2 * ELECTION_S).acquire())
        assert isinstance(granted, Grant)
        return granted

    future = threads.submit(wait)
    until(lambda: len(lock_info(store, "a").waiters) == 1)
    return lambda: future.result(2 * ELECTION_S)


def test_killing_the_leader_loses_the_lock_and_serves_the_waiter(
    store: ZooKeeperLocks, ensemble: Ensemble, threads: ThreadPoolExecutor
) -> None:
    grant = held(lock("a", ttl=60).acquire())
    served = waiting(store, threads)
    ensemble.leader.kill()

    until(lambda: grant.lost is not None, within_s=BEFORE_EXPIRY_S)
    with pytest.raises(LockLost):
        grant.ensure_held()
    release_with_retries(grant)
    later = served()

    assert later.token > grant.token
    assert retry_until_reachable(lambda: lock_info(store, "a").token) == later.token
    retry_until_reachable(later.release)


def release_with_retries(grant: Grant) -> None:
    """Retry until the release succeeds or the grant is known to be lost."""

    def given() -> bool:
        try:
            grant.release()
        except NotOwner:
            return True
        except StoreUnavailable, OutcomeUnknown:
            return False
        return True

    until(given)


def test_a_holder_that_dies_with_the_leader_is_replaced(
    store: ZooKeeperLocks, ensemble: Ensemble, threads: ThreadPoolExecutor, root: str
) -> None:
    with other_process(ensemble.hosts + root, "hold") as holder:
        token = lock_info(store, "a").token
        assert token is not None
        served = waiting(store, threads)
        ensemble.leader.kill()
        holder.send_signal(signal.SIGKILL)

        assert served().token > token


def test_tokens_rise_over_an_election_even_if_they_are_ahead_of_the_clock(
    store: ZooKeeperLocks, ensemble: Ensemble
) -> None:
    store.raise_tokens(store.highest_token() + 10**12)
    for _ in range(5):
        with lock("a") as before:
            pass
    ensemble.leader.kill()
    begun: list[Grant] = []

    def granted() -> bool:
        try:
            begun.append(held(lock("a", wait=0).acquire()))
        except StoreUnavailable, OutcomeUnknown, AssertionError:
            return False
        return True

    until(granted)
    assert begun[0].token > before.token
    assert begun[0].token == retry_until_reachable(lambda: lock_info(store, "a").token)
    assert begun[0].token < before.token + 10**6
    events = retry_until_reachable(store.events)
    assert isinstance(events, list | tuple)
    (errors,) = (each for each in events if each.token == begun[0].token)
    assert errors.kind == "lock.granted"


def test_frozen_follower_does_not_affect_clients_of_other_servers(
    store: ZooKeeperLocks, ensemble: Ensemble
) -> None:
    first, second = ensemble.followers
    ensemble.connect_to(store, ensemble.leader, second)
    grant = held(lock("a", ttl=60).acquire())
    with ensemble.frozen(first):
        begun = time.monotonic()
        while time.monotonic() - begun < SESSION_S:
            with lock("b"):
                pass_time(0.05)
            grant.ensure_held()
    grant.release()


def test_client_of_a_frozen_follower_loses_its_lock_and_fails_over(
    store: ZooKeeperLocks, ensemble: Ensemble
) -> None:
    follower = ensemble.connect_to(store, *ensemble.followers)
    grant = held(lock("a", ttl=60).acquire())

    def is_lost_while_calling() -> bool:
        with short_deadline(store), suppress(StoreUnavailable, OutcomeUnknown):
            store.highest_token()
        return grant.lost is not None

    with ensemble.frozen(follower):
        until(is_lost_while_calling, within_s=BEFORE_EXPIRY_S)
        release_with_retries(grant)
        again = retry_until_reachable(lambda: lock("a").acquire(wait=5))
        assert isinstance(again, Grant)
        assert again.token > grant.token
        assert ensemble.connected() is not follower


def test_a_session_that_another_server_ended_is_lost_at_once(
    store: ZooKeeperLocks, ensemble: Ensemble, threads: ThreadPoolExecutor
) -> None:
    grant = held(lock("a", ttl=60).acquire())
    served = waiting(store, threads)
    mine = ensemble.connected()
    end_session(next(each for each in ensemble.servers if each is not mine))

    until(lambda: grant.lost is not None, within_s=BEFORE_EXPIRY_S)
    later = served()
    assert later.token > grant.token
    with pytest.raises(NotOwner):
        grant.release()
    later.release()


CALLS: dict[str, Callable[[], object]] = {
    "try": lambda: lock("tried", ttl=60, renew=False).acquire(wait=0),
    "acquire": lambda: lock("asked", ttl=60, renew=False).acquire(wait=0.1),
    "info": lambda: lock("a").info(),
    "force_release": lambda: lock.force_release("a", reason="stuck", actor="operator"),
    "request_revoke": lambda: lock.request_revoke("a", reason="stuck", actor="operator"),
}


@pytest.mark.alone
def test_without_a_majority_calls_meet_their_deadline_and_grant_nothing(
    store: ZooKeeperLocks, ensemble: Ensemble, root: str
) -> None:
    grant = held(lock("a", ttl=60, renew=False).acquire())
    survivor = ensemble.connected()
    assert survivor is not None
    errors: dict[str, CoordinationError] = {}
    with ensemble.frozen(*(each for each in ensemble.servers if each is not survivor)):
        for verb, call in {**CALLS, "release": grant.release}.items():
            with short_deadline(store, registry.zookeeper_store("zookeeper")), within(SHORT_S):
                try:
                    answer = call()
                except (StoreUnavailable, OutcomeUnknown) as error:
                    errors[verb] = error
                else:
                    # A single server may still serve reads until it notices that it has lost the
                    # quorum.
                    assert verb == "info", answer

    assert errors.keys() >= {*CALLS, "release"} - {"info"}
    for error in errors.values():
        assert error.applied is (None if isinstance(error, OutcomeUnknown) else False)
    ensemble.heal()
    highest_token_with_retries(store)
    wait_for_cleanup(ensemble.servers, root)
    for name in ("tried", "asked"):
        again = retry_until_reachable(lambda name=name: lock(name).acquire(wait=5))
        assert isinstance(again, Grant)
        assert again.token > grant.token


def wait_for_cleanup(servers: list[OwnZooKeeper], root: str) -> None:
    """Wait until the nodes that the failed calls left in ZooKeeper are deleted."""
    for name in ("tried", "asked"):
        until(lambda name=name: claims(servers[0], root, name) == [], within_s=BEFORE_EXPIRY_S)


def test_client_keeps_its_session_and_queue_position_after_failover(
    store: ZooKeeperLocks,
    ensemble: Ensemble,
    threads: ThreadPoolExecutor,
) -> None:
    follower = ensemble.connect_to(store, *ensemble.followers)
    grant = held(lock("a", ttl=60).acquire())
    served = waiting(store, threads)
    session = client_of().client_id[0]
    (place,) = [each.id for each in lock_info(store, "a").waiters]
    follower.kill()

    until(lambda: grant.lost is not None, within_s=BEFORE_EXPIRY_S)
    until(lambda: bool(client_of().connected))
    assert client_of().client_id[0] == session
    assert ensemble.connected() is not follower
    assert [each.id for each in lock_info(store, "a").waiters] == [place]
    grant.release()
    assert served().token > grant.token
