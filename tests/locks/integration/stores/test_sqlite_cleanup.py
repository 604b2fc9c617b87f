"""The SQLite store deletes unused rows."""

import sqlite3
from dataclasses import replace

import pytest

from coordination.locks.stores.sqlite.store import SqliteLocks
from tests.support.locks.sqlite_locks import look, sidecar, store
from tests.support.locks.store_requests import expect_granted, make_request
from tests.support.waiting import pass_time

__all__ = ["store"]

pytestmark = pytest.mark.usefixtures("store")


def test_unused_locks_leave_only_events(
    store: SqliteLocks, monkeypatch: pytest.MonkeyPatch
) -> None:
    for number in range(10):
        request = replace(make_request(f"n{number}", ttl_ms=20), result_ttl_ms=1)
        expect_granted(store.acquire(request, waiter_ttl_ms=0))
        if number % 2:  # the other holders never release
            store.release(request)
    pass_time(0.05)
    with sqlite3.connect(sidecar()) as connection:
        connection.execute("UPDATE claim SET until_us = 1")
    connection.close()

    monkeypatch.setattr("coordination.locks.stores.sqlite.store.CLEANUP_SHARE", 1.0)
    request = make_request("a")
    store.acquire(request, waiter_ttl_ms=0)
    store.release(request)

    assert look("SELECT count(*) FROM claim") == [(0,)]
    assert store.contended() == []
