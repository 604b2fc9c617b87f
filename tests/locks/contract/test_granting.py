"""Granting a lock, its tokens, and retried requests."""

from collections.abc import Callable

import pytest

from coordination import lock
from coordination.exceptions import InvalidArgument, LockTimeout
from coordination.locks.api import Lock
from coordination.locks.core.types import ReleaseResult, RequestFinished
from coordination.locks.stores.protocol import LockStore
from tests.support.locks.lock_stores import STORES, connected_store
from tests.support.locks.store_requests import expect_granted, held, lock_info, make_request

pytestmark = pytest.mark.cases(quick="all", newest="all", valkey="redis")


@pytest.fixture(params=[*STORES, "redis_cluster"])
def using(request: pytest.FixtureRequest) -> str:
    """Run this module on Redis Cluster as well as on the usual stores."""
    return connected_store(request)


def test_a_free_lock_is_granted_with_a_token(made: Callable[..., Lock], using: str) -> None:
    one = made(owner="alice", metadata={"why": "test"})

    with one as grant:
        info = one.info()

        assert (grant.owner, grant.store, grant.lost) == ("alice", using, None)
        assert (info.owner, info.token) == ("alice", grant.token)
        assert info.holders[0].metadata == {"why": "test"}
        assert 0 < info.ttl_left <= 30
        assert info.holders[0].until == grant.expires_at
    assert one.info().holders == ()


def test_acquire_with_zero_wait_does_not_wait_for_a_busy_lock(made: Callable[..., Lock]) -> None:
    with made():
        assert made().acquire(wait=0) is None


def test_entering_a_busy_lock_raises_when_the_wait_is_over(made: Callable[..., Lock]) -> None:
    with made():
        with pytest.raises(LockTimeout, match=r"busy after 0\.05 s") as told:
            with made(wait=0.05):
                pytest.fail("entered")
    assert isinstance(told.value, TimeoutError)
    assert told.value.applied is False


@pytest.mark.guarantee(name="fencing")
@pytest.mark.cases(quick="all")
def test_tokens_rise_with_every_grant_and_across_a_force_release(
    made: Callable[..., Lock], name: str, using: str
) -> None:
    tokens = []
    for _ in range(3):
        with made() as grant:
            tokens.append(grant.token)
    held(made().acquire())
    tokens += lock.force_release(name, reason="test", actor="me", using=using)
    with made() as grant:
        tokens.append(grant.token)

    assert tokens == sorted(set(tokens))


def test_locks_are_not_reentrant(made: Callable[..., Lock]) -> None:
    one = made()
    with one:
        with pytest.raises(InvalidArgument, match="not reentrant"):
            one.acquire()
        assert made().acquire(wait=0) is None


def test_retried_request_gets_the_first_result(store: LockStore, name: str) -> None:
    request = make_request(name)
    first = expect_granted(store.acquire(request, waiter_ttl_ms=0))

    again = expect_granted(store.acquire(request, waiter_ttl_ms=0))

    assert (again.token, again.until_us) == (first.token, first.until_us)
    assert [store.release(request), store.release(request)] == [ReleaseResult.RELEASED] * 2
    assert store.acquire(request, waiter_ttl_ms=0) == RequestFinished()
    assert lock_info(store, name).holders == ()


def test_tokens_exceed_a_raised_floor(made: Callable[..., Lock], store: LockStore) -> None:
    """Raising the floor is how a name moves to another store."""
    with made() as grant:
        waiting = make_request(grant.name)
        store.acquire(waiting, waiter_ttl_ms=5_000)
        above = max(store.highest_token(), grant.token) + 1_000_000_000
        store.raise_tokens(above)

    assert expect_granted(store.acquire(waiting, waiter_ttl_ms=5_000)).token > above
    assert store.highest_token() > above
    store.raise_tokens(above - 5)
    store.release(waiting)
    with made() as grant:
        assert grant.token > above


def test_lock_object_can_be_reused_after_its_grant_is_released(
    made: Callable[..., Lock],
) -> None:
    one = made()
    held(one.acquire()).release()
    held(one.acquire()).release()
