"""Invalid arguments are rejected before the store is contacted."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from coordination import lock, multilock
from coordination.exceptions import InvalidArgument, InvalidName
from coordination.locks.api import Lock
from coordination.locks.core.types import ReleaseResult
from coordination.locks.stores.protocol import LockStore
from tests.support.locks.store_requests import expect_granted, make_request


@pytest.mark.cases(ci=1, of="using")
@pytest.mark.parametrize("bad", [None, True, b"a", 1.5])
def test_invalid_name_is_rejected_before_any_io(bad: object, using: str) -> None:
    with pytest.raises(InvalidName, match="lock name"):
        lock(bad, using=using)  # type: ignore[arg-type]


@pytest.mark.cases(ci=1, of="using")
@pytest.mark.parametrize(
    ("options", "match"),
    [
        ({"ttl": 0}, "ttl must be more than 0"),
        ({"ttl": float("nan")}, "ttl must be a finite"),
        ({"ttl": 86_401}, "ttl must be at most 86400"),
        ({"wait": -1}, "wait must be 0 or more"),
        ({"timeout": 3}, "timeout=.*wait=.*ttl="),
        ({"tttl": 3}, "Did you mean 'ttl'"),
        ({"shared": "false"}, "shared must be True or False"),
        ({"renew": 0}, "renew must be True or False"),
        ({"owner": ""}, "owner"),
        ({"metadata": {"a": object()}}, "metadata"),
        ({"metadata": "a"}, "metadata of a lock must be a dict"),
        ({"metadata": {"a": "x" * 5_000}}, "limit is 4096"),
        ({"using": "reddis"}, "Did you mean 'redis'"),
    ],
)
def test_invalid_option_is_rejected_before_any_io(
    options: dict[str, object], match: str, made: Callable[..., Lock], name: str
) -> None:
    with pytest.raises(ValueError, match=match):
        lock(name, **options)


@pytest.mark.cases(ci=1, of="using")
def test_acquire_with_timeout_suggests_wait(using: str) -> None:
    for one in (lock("a", using=using), multilock("a", "b", using=using)):
        with pytest.raises(InvalidArgument, match=r"acquire.*timeout=.*wait="):
            one.acquire(timeout=3)


@pytest.mark.cases(ci=1, of="using")
def test_force_release_requires_a_reason_and_an_actor(name: str, using: str) -> None:
    for said in ({"reason": " ", "actor": "me"}, {"reason": "stuck", "actor": ""}):
        with pytest.raises(InvalidArgument, match=r"reason|actor"):
            lock.force_release(name, using=using, **said)
    with pytest.raises(InvalidArgument, match="kind must be one of lock, semaphore"):
        lock.force_release(name, using=using, reason="stuck", actor="me", kind="semaphor")


def test_requests_for_different_names_are_independent(store: LockStore, name: str) -> None:
    one, other = make_request(name), make_request(f"{name}:other")

    assert expect_granted(store.acquire(one, waiter_ttl_ms=0)).token
    assert expect_granted(store.acquire(other, waiter_ttl_ms=0)).token
    assert store.renew([one, other, replace(one, id="unknown")])[2] is None
    assert [store.release(each) for each in (one, other)] == [ReleaseResult.RELEASED] * 2
