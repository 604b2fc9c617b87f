"""`get_or_set` stores nothing from a database snapshot that is older than an invalidation."""

from contextlib import contextmanager

import pytest
from asgiref.sync import async_to_sync
from django.db import connections, transaction

from tests.support.waiting import pass_time, until

INVALIDATIONS = {
    "delete": lambda cache: cache.delete("key"),
    "clear": lambda cache: cache.clear(),
    "expired write": lambda cache: (cache.set("key", "new", 0.001), pass_time(0.01)),
    "evicted record": lambda cache: (
        cache.delete("key"),
        cache.tiers.values.store.call("DEL", f"{cache.tiers.values.prefix}changed"),
    ),
}


@pytest.fixture(params=["repeatable read", "wal"])
def snapshot(request, tmp_path, monkeypatch, django_db_setup, django_db_blocker):
    """Yield a context manager that opens a transaction with a snapshot."""
    database = connections.settings["default"] | {"CONN_MAX_AGE": 0}
    if request.param == "wal":
        database |= {"ENGINE": "django.db.backends.sqlite3", "NAME": tmp_path / "db", "OPTIONS": {}}
    elif connections["default"].vendor != "postgresql":
        pytest.skip("needs PostgreSQL")
    monkeypatch.setitem(connections.settings, "rows", database)

    @contextmanager
    def begin():
        with transaction.atomic(using="rows"), connections["rows"].cursor() as cursor:
            if request.param != "wal":
                cursor.execute(f"SET TRANSACTION ISOLATION LEVEL {request.param}")
            cursor.execute("SELECT 1")
            yield

    with django_db_blocker.unblock():
        if request.param == "wal":
            connections["rows"].cursor().execute("PRAGMA journal_mode = wal")
        yield begin
        connections["rows"].close()
        del connections["rows"]


def test_result_is_returned_but_not_stored(snapshot, cache):
    for name, invalidate in INVALIDATIONS.items():
        with snapshot():
            invalidate(cache)
            assert cache.get_or_set("key", lambda: "old") == "old"
            assert async_to_sync(cache.aget_or_set)("key", lambda: "old") == "old"

        assert cache.get("key") is None, name


def test_result_is_stored_if_only_other_keys_changed_since_the_snapshot(make, snapshot):
    cache = make(KEY_FUNCTION=lambda key, prefix, version: key)  # keys that share no record
    cache.delete("key")

    def is_stored():
        with snapshot():
            cache.delete("other")
            cache.get_or_set("key", lambda: "new")
        return cache.get("key") == "new"

    until(is_stored, "a transaction that began clearly after the deletion stores its result")
