"""The PostgreSQL store deletes unused rows, and its tokens still increase."""

import json
import secrets
from dataclasses import replace

import pytest

from coordination import lock
from coordination.locks.stores.postgresql.store import PostgresLocks
from tests.support.databases import ALIASES
from tests.support.locks.postgresql_locks import events, store
from tests.support.locks.store_requests import expect_granted, lock_info, make_request
from tests.support.transactions.ledger import execute
from tests.support.waiting import pass_time

__all__ = ["store"]

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=ALIASES),
    pytest.mark.usefixtures("store"),
]


def rows_left() -> list[int]:
    tables = ("concord_lock", "concord_lock_claim", "concord_lock_answer")
    return [execute("default", f"SELECT count(*) FROM {table}")[0][0] for table in tables]


def test_expiry_and_cancellation_record_events(store: PostgresLocks) -> None:
    store.acquire(make_request("a", ttl_ms=1_000), waiter_ttl_ms=0)
    store.acquire(make_request("a"), waiter_ttl_ms=500)
    pass_time(1.05)
    with lock("a"):
        pass

    kinds = [kind for _, kind, _ in events()]
    assert sorted(kinds[2:4]) == ["lock.expired", "lock.gave_up"]
    assert [kinds[0], kinds[1], *kinds[4:]] == [
        f"lock.{kind}" for kind in ("granted", "waiting", "granted", "released")
    ]


def test_unused_locks_are_deleted_and_their_tokens_still_increase(
    store: PostgresLocks,
) -> None:
    tokens = {}
    for number in range(20):
        request = replace(make_request(f"n{number}", ttl_ms=50), result_ttl_ms=1)
        tokens[request.name] = expect_granted(store.acquire(request, waiter_ttl_ms=0)).token
        if number % 2:  # the other holders never release
            store.release(request)
    pass_time(0.1)
    execute("default", "UPDATE concord_lock_answer SET until_us = 0")
    for _ in range(2):
        execute("default", "SELECT concord_lock_tidy(0, '')")
        execute("default", "UPDATE concord_lock_answer SET until_us = 0")
    execute("default", "SELECT concord_lock_tidy(0, '')")

    assert rows_left() == [0, 0, 0]
    assert store.highest_token() == max(tokens.values())
    for name, token in tokens.items():
        assert expect_granted(store.acquire(make_request(name), waiter_ttl_ms=0)).token > token
        versions = [version for version, _, _ in events(name)]
        assert versions == list(range(1, len(versions) + 1))


def test_busy_store_cleans_up_old_rows(store: PostgresLocks) -> None:
    for _ in range(50):
        store.release(replace(make_request(secrets.token_hex(4)), result_ttl_ms=1))
    execute("default", "UPDATE concord_lock SET ends_us = 1")
    pass_time(0.01)

    def worked() -> bool:
        request = replace(make_request("a"), result_ttl_ms=1)
        store.acquire(request, waiter_ttl_ms=0)
        store.release(request)
        return execute("default", "SELECT count(*) FROM concord_lock WHERE name <> 'a'") == [(0,)]

    # The SQL function cleans up in 2% of the releases, and `until()` would try too few of them.
    assert any(worked() for _ in range(2_000))


def test_raised_token_floor_survives_cleanup(
    store: PostgresLocks,
) -> None:
    old = replace(make_request("old"), result_ttl_ms=1)
    before = expect_granted(store.acquire(old, waiter_ttl_ms=0)).token
    store.release(old)
    above = before + 10**12  # as if the clock had been set back eleven days

    store.raise_tokens(above)
    store.raise_tokens(1)

    assert store.highest_token() == above
    tokens = [
        expect_granted(store.acquire(make_request(name), waiter_ttl_ms=0)).token
        for name in ("old", "new")
    ]
    assert min(tokens) > above
    lock.force_release("new", reason="stuck", actor="operator")
    forced = expect_granted(
        store.acquire(replace(make_request("new"), result_ttl_ms=1, id="again"), waiter_ttl_ms=0)
    ).token
    assert forced > tokens[1]
    store.release(replace(make_request("new"), result_ttl_ms=1, id="again"))
    execute("default", "UPDATE concord_lock_answer SET until_us = 0")
    execute("default", "SELECT concord_lock_tidy(0, '')")
    assert execute("default", "SELECT count(*) FROM concord_lock WHERE name = 'new'") == [(0,)]
    assert expect_granted(store.acquire(make_request("new"), waiter_ttl_ms=0)).token > forced


def test_unstorable_characters_in_metadata_are_harmless(store: PostgresLocks) -> None:
    odd = replace(
        make_request("a"), owner="a\x00b\ud800c", metadata=json.dumps({"x": "\x00\ud800"})
    )

    expect_granted(store.acquire(odd, waiter_ttl_ms=0))

    assert lock_info(store, "a").owner == "a\N{REPLACEMENT CHARACTER}b?c"
