"""Events and tokens of both database stores."""

import pytest
from pytest_django import Settings

from coordination import lock
from coordination.locks.core.types import Blocked, ReleaseResult, RequestFinished
from coordination.locks.stores.protocol import LockStore
from coordination.locks.stores.sqlite.store import SqliteLocks
from tests.support.databases import ALIASES
from tests.support.locks import postgresql_locks, sqlite_locks
from tests.support.locks.lock_stores import sqlite_locks as sqlite_database
from tests.support.locks.store_requests import expect_granted, held, lock_info, make_request

__all__ = ["sqlite_database"]

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


@pytest.fixture(params=["postgresql", "sqlite"])
def store(request: pytest.FixtureRequest, settings: Settings) -> LockStore:
    if request.param == "postgresql":
        return postgresql_locks.configured(settings, using="default")
    return sqlite_locks.configured(settings, request.getfixturevalue("sqlite_database"))


def events(store: LockStore) -> list[tuple[int, str, dict[str, object]]]:
    """Return the events of `a`, the only lock in these tests."""
    return sqlite_locks.events() if isinstance(store, SqliteLocks) else postgresql_locks.events()


def test_every_change_leaves_an_event_and_none_is_missing(store: LockStore) -> None:
    first, waiter = lock("a", owner="first"), make_request("a")
    grant = held(first.acquire())
    store.acquire(waiter, waiter_ttl_ms=5_000)
    first.renew()
    lock.request_revoke("a", reason="deploy", actor="operator")
    first.release()
    expect_granted(store.acquire(waiter, waiter_ttl_ms=5_000))
    lock.force_release("a", reason="test", actor="operator")
    store.release(waiter)
    with lock("a", owner="second"):
        pass

    found = events(store)

    assert [position for position, _, _ in found] == list(range(1, len(found) + 1))
    assert [kind for _, kind, _ in found] == [
        f"lock.{kind}"
        for kind in (
            "granted",
            "waiting",
            "renewed",
            "revoke_asked",
            "released",
            "handed",
            "granted",
            "forced",
            "release_refused",
            "granted",
            "released",
        )
    ]
    assert found[0][2]["token"] == grant.token
    assert (found[7][2]["actor"], found[7][2]["reason"]) == ("operator", "test")


def test_result_is_remembered_after_release(store: LockStore) -> None:
    request, gone = make_request("a"), make_request("b")
    expect_granted(store.acquire(request, waiter_ttl_ms=0))

    assert [store.release(request), store.release(request)] == [ReleaseResult.RELEASED] * 2
    assert store.acquire(request, waiter_ttl_ms=5_000) == RequestFinished()
    store.acquire(make_request("b"), waiter_ttl_ms=0)
    assert isinstance(store.acquire(gone, waiter_ttl_ms=5_000), Blocked)
    assert [store.release(gone), store.release(gone)] == [ReleaseResult.LEFT] * 2
    assert store.acquire(gone, waiter_ttl_ms=5_000) == RequestFinished()


def test_contended_lists_every_lock_with_waiters(store: LockStore) -> None:
    waiters = []
    for name in ("a", "b", "c"):
        store.acquire(make_request(name), waiter_ttl_ms=0)
        if name != "b":
            waiters.append(make_request(name))
            store.acquire(waiters[-1], waiter_ttl_ms=5_000)

    found = store.contended()

    assert [each.name for each in found] == ["a", "c"]
    assert [each.waiters[0].id for each in found] == [each.id for each in waiters]
    assert lock_info(store, "a").holders == found[0].holders


def test_tokens_exceed_the_floor_set_by_raise_tokens(store: LockStore) -> None:
    before = expect_granted(store.acquire(make_request("old"), waiter_ttl_ms=0)).token
    above = before + 10**12  # as if the clock had been set back eleven days

    store.raise_tokens(above)
    store.raise_tokens(1)

    assert store.highest_token() == above
    token = expect_granted(store.acquire(make_request("new"), waiter_ttl_ms=0)).token
    assert token > above
    lock.force_release("new", reason="stuck", actor="operator")
    assert expect_granted(store.acquire(make_request("new"), waiter_ttl_ms=0)).token > token + 1
