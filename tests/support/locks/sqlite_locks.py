"""A private SQLite lock store, and helpers that read its file as another process would."""

import json
import sqlite3
from collections.abc import Callable
from pathlib import Path

import pytest
from django.conf import settings as django_settings
from django.db import connections
from pytest_django import Settings

from coordination.locks.stores.backends import lock_store
from coordination.locks.stores.sqlite.store import SqliteLocks
from tests.support.deadlines import SHORT_S
from tests.support.locks.lock_stores import SQLITE


@pytest.fixture
def store(sqlite_locks: str, settings: Settings) -> SqliteLocks:
    return configured(settings, sqlite_locks)


def configured(settings: Settings, alias: str) -> SqliteLocks:
    settings.COORDINATION = django_settings.COORDINATION | {"DEFAULT": alias}
    made = lock_store(alias)
    assert isinstance(made, SqliteLocks)
    return made


@pytest.fixture
def hasty(store: SqliteLocks, settings: Settings) -> SqliteLocks:
    """Return a store with a short deadline, for tests in which the file stays locked."""
    found = django_settings.COORDINATION["STORES"]
    mine = found[SQLITE] | {"OPTIONS": {"DEADLINE": SHORT_S}}
    settings.COORDINATION = django_settings.COORDINATION | {"STORES": found | {SQLITE: mine}}
    made = lock_store(SQLITE)
    assert isinstance(made, SqliteLocks)
    return made


def sidecar() -> Path:
    return Path(f"{connections.settings[SQLITE]['NAME']}-locks")


def look(sql: str) -> list[tuple[object, ...]]:
    """Query the file through a separate connection."""
    with sqlite3.connect(sidecar(), timeout=5) as connection:
        rows = connection.execute(sql).fetchall()
    connection.close()
    return rows


def events() -> list[tuple[int, str, dict[str, object]]]:
    rows = look("SELECT position, kind, data FROM event ORDER BY position")
    return [(int(str(row[0])), str(row[1]), json.loads(str(row[2]))) for row in rows]


def in_the_middle(store: SqliteLocks, then: Callable[[], object]) -> Callable[[], None]:
    """Return work for a child process that starts a write and fails before the commit."""

    def work() -> None:
        with store._sidecar.transaction(1_000) as db:
            db.execute("UPDATE clock SET token = token + 1000000000000000")
            then()

    return work
