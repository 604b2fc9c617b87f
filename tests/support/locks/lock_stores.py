"""Fixtures that return the alias of a lock store, one per technology."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from django.conf import settings as django_settings
from django.db import connections
from pytest_django import Settings

from coordination.locks.core.types import Resource, ResourceKind
from coordination.locks.stores.backends import lock_store

SQLITE = "sqlite"
POSTGRESQL = pytest.param("postgresql", marks=pytest.mark.django_db(transaction=True))
STORES = ["redis", POSTGRESQL, "sqlite", "zookeeper"]


def connected_store(request: pytest.FixtureRequest) -> str:
    """Return the alias of the store that the fixture's parameter names."""
    fixture = "clustered" if request.param == "redis_cluster" else f"{request.param}_locks"
    alias: str = request.getfixturevalue(fixture)
    # Warm up first: connecting, or creating the file, takes longer than some tests' leases.
    lock_store(alias).info(Resource(ResourceKind.LOCK, "warm"))
    return alias


@pytest.fixture
def redis_locks() -> str:
    """Use the Redis that the whole test run shares."""
    return "redis"


@pytest.fixture
def postgresql_locks(_django_db_helper: None) -> str:
    """The test's database; for tests that commit (`django_db(transaction=True)`)."""
    return "database"


@pytest.fixture
def sqlite_locks(tmp_path: Path, settings: Settings) -> Iterator[str]:
    """Use a private SQLite database, which is also a Django database alias."""
    connections.settings[SQLITE] = connections.settings["default"] | {
        "ENGINE": "django.db.backends.sqlite3",
        "NAME": tmp_path / "project.sqlite3",
        "OPTIONS": {},
    }
    store = {"BACKEND": "database", "USING": SQLITE, "OPTIONS": {"DEADLINE": 10}}
    stores = django_settings.COORDINATION["STORES"]
    settings.COORDINATION = django_settings.COORDINATION | {"STORES": stores | {SQLITE: store}}
    try:
        yield SQLITE
    finally:
        connections[SQLITE].close()
        del connections[SQLITE], connections.settings[SQLITE]


@pytest.fixture
def zookeeper_locks(zookeeper_store: str) -> str:
    """Use the shared ZooKeeper, which starts on first use."""
    return zookeeper_store
