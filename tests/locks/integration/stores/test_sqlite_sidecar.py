"""Which sidecar file a SQLite store uses, and which SQLite versions it accepts."""

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from django.db import connections

from coordination import counter, lock, queue, registry
from coordination.exceptions import NotSupportedByStore
from coordination.health import checks
from coordination.locks.stores.backends import lock_store
from coordination.migrations._format_10.lock_file import merge_old_file
from tests.support.locks.lock_stores import SQLITE


@pytest.fixture
def database(sqlite_locks, tmp_path, settings, monkeypatch):
    """One file and a symlink to it in each of two releases; each path is a store.

    The store "old" uses the sidecar path of 0.1.0.
    """
    file = tmp_path / "shared.sqlite3"
    file.touch()
    names = {"direct": file, "uri": f"file:{file}?mode=rw"}
    for release in ("first", "second"):
        (tmp_path / release).mkdir()
        names[release] = tmp_path / release / "db.sqlite3"
        names[release].symlink_to(file)
    stores = {}
    for alias, name in names.items():
        entry = connections.settings[SQLITE] | {"NAME": name}
        monkeypatch.setitem(connections.settings, alias, entry)
        stores[alias] = {"BACKEND": "database", "USING": alias, "OPTIONS": {"DEADLINE": 20}}
    stores["old"] = stores["first"] | {"OPTIONS": {"LOCATION": f"{names['first']}-locks"}}
    settings.COORDINATION = {"NODE": "test", "STORES": stores, "DEFAULT": "direct"}
    yield file
    for alias in names:
        connections[alias]  # creates the connection if the test has not
        del connections[alias]


def try_lock(store, name="order"):
    return lock(name, using=store, renew=False).acquire(wait=0)


def test_all_paths_to_one_database_share_its_locks(database):
    grant = try_lock("first")

    assert [try_lock(store) for store in ("second", "direct", "uri")] == [None] * 3
    grant.release()


def test_locks_and_tokens_of_an_old_file_are_merged(database):
    shared = try_lock("direct", "other")
    lock_store("old").raise_tokens(2**60)
    old = try_lock("old")

    for _ in range(2):
        merge_old_file(registry.settings_of("first"))

    assert try_lock("first") is None
    assert try_lock("second") is None
    assert try_lock("old", "other") is None

    old.release()
    new = try_lock("second")
    assert new.token > old.token > 2**60
    assert try_lock("old") is None
    new.release()
    shared.release()


def test_foreign_file_at_the_old_path_is_left_alone(database, tmp_path):
    foreign = tmp_path / "first" / "db.sqlite3-locks"
    with closing(sqlite3.connect(foreign)) as connection:
        connection.execute("CREATE TABLE theirs (n)")

    merge_old_file(registry.settings_of("first"))

    assert not foreign.is_symlink()


def test_old_sqlite_is_reported_and_refused(database, monkeypatch):
    monkeypatch.setattr(sqlite3, "sqlite_version_info", (3, 34, 1))

    assert {message.id for message in checks.check_database_stores(None)} == {"concord.W161"}
    for call in (lock("a").acquire, counter("a").add, queue("a").stats):
        with pytest.raises(NotSupportedByStore, match=r"3\.35 or later.*3\.34\.1"):
            call()
    assert not Path(f"{database}-locks").exists()
