"""ZooKeeper tokens increase across restarts, data loss and raised floors."""

from collections.abc import Callable

from coordination import lock
from coordination.connections.zookeeper.store import ZooKeeperStore
from coordination.exceptions import OutcomeUnknown, StoreUnavailable
from coordination.locks.stores.zookeeper.store import ZooKeeperLocks
from tests.support.connections.own_zookeeper import LosingProxy, OwnZooKeeper
from tests.support.locks.store_requests import expect_granted, held, make_request
from tests.support.locks.zookeeper_store import (
    SESSION_S,
    claims,
    client_of,
    names,
    own,
    wait_until_initialized,
)
from tests.support.waiting import until

__all__ = ["own"]


def test_claims_and_rising_tokens_outlive_a_restart(
    own_zookeeper: OwnZooKeeper, use: Callable[..., ZooKeeperLocks], root: str
) -> None:
    # A starting server may be unresponsive for longer than the usual short test session.
    use(f"{own_zookeeper.hosts}{root}", deadline_s=5, session_s=20)
    grant = held(lock("a", ttl=60).acquire())
    own_zookeeper.kill()
    own_zookeeper.start()

    assert grant.lost is not None
    until(lambda: bool(client_of().connected))
    grant.release()
    assert held(lock("a", wait=5).acquire()).token > grant.token


def test_claim_outlives_a_handshake_that_gets_no_reply(
    own_zookeeper: OwnZooKeeper, use: Callable[..., ZooKeeperLocks], root: str
) -> None:
    with LosingProxy(own_zookeeper.port) as proxy:
        wait_until_initialized(use(f"{proxy.hosts}{root}", deadline_s=2))
        grant = held(lock("a", ttl=60).acquire())
        proxy.ignore_next_connection()
        proxy.cut()

        until(lambda: not client_of().connected)
        until(lambda: bool(client_of().connected))
        grant.release()  # raises NotOwner if the session has expired
        assert held(lock("a", wait=5).acquire()).token > grant.token


def test_tokens_increase_after_zookeeper_loses_all_data(
    own_zookeeper: OwnZooKeeper, use: Callable[..., ZooKeeperLocks], root: str
) -> None:
    wait_until_initialized(use(f"{own_zookeeper.hosts}{root}", deadline_s=2, session_s=SESSION_S))
    for _ in range(5):
        with lock("a") as before:
            pass
    own_zookeeper.kill()
    own_zookeeper.empty()
    own_zookeeper.start()

    # kazoo alone could never reconnect, because it has seen a later zxid than this server.
    def again() -> bool:
        try:
            return held(lock("a").acquire()).token > before.token
        except StoreUnavailable, OutcomeUnknown:
            return False

    until(again)


def test_tokens_exceed_the_floor_set_by_raise_tokens(own: ZooKeeperLocks) -> None:
    with lock("a") as first:
        waiter = make_request("a")
        own.acquire(waiter, waiter_ttl_ms=5_000)
        floor = first.token + 10**9
        own.raise_tokens(floor)
    assert expect_granted(own.acquire(waiter, waiter_ttl_ms=5_000)).token > floor
    assert own.highest_token() > floor
    own.release(waiter)

    own.raise_tokens(floor)  # raising to the same floor again changes nothing
    with lock("b") as other:
        assert floor < other.token <= own.highest_token() < floor + 10**6


def test_stale_token_base_of_another_process_does_not_lower_tokens(
    own: ZooKeeperLocks, own_zookeeper: OwnZooKeeper, root: str
) -> None:
    with lock("a") as first:
        pass
    other = ZooKeeperStore("other", f"{own_zookeeper.hosts}{root}")
    try:
        ZooKeeperLocks(other, node="other").raise_tokens(first.token + 10**9)
        with lock("a") as second:
            assert second.token > first.token + 10**9
    finally:
        other.close()


def test_recreated_name_does_not_lower_tokens(
    own: ZooKeeperLocks, own_zookeeper: OwnZooKeeper, root: str
) -> None:
    """When a lock's parent node is recreated, the sequence numbers of its children restart at 0."""
    tokens, numbers = [], []
    for _ in range(3):
        with lock("a") as grant:
            tokens.append(grant.token)
            numbers.append(claims(own_zookeeper, root, "a")[0][-10:])
        until(lambda: names(own_zookeeper, root) == [])
    assert numbers == ["0000000000"] * 3
    assert tokens == sorted(set(tokens))
