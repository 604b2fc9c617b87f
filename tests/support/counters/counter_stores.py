"""Fixtures that return a counter store's alias: Redis, PostgreSQL, ZooKeeper or SQLite."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from django.conf import settings as django_settings
from django.db import connections
from pytest_django import DjangoDbBlocker, Settings

from tests.support.connections import sqlite_files

LITE = "lite_counters"
TABLES = ("concord_counter", "concord_counter_answer", "concord_counter_tombstone")


@pytest.fixture
def _django_db_helper(django_db_setup: None, django_db_blocker: DjangoDbBlocker) -> Iterator[None]:
    """Override pytest-django's fixture, which truncates all tables and forbids new aliases."""
    with django_db_blocker.unblock():
        yield
        with connections["default"].cursor() as cursor:
            for rows in (*TABLES, "concord_event WHERE object = 'counter'"):
                cursor.execute(f"DELETE FROM {rows}")


@pytest.fixture
def redis_counters() -> str:
    return "redis"


@pytest.fixture
def database_counters(transactional_db: None) -> str:
    """Return the PostgreSQL store's alias. Tests that use it really commit."""
    return "database"


@pytest.fixture
def zookeeper_counters(zookeeper_store: str) -> str:
    return zookeeper_store


@pytest.fixture
def sqlite_counters(tmp_path: Path, settings: Settings) -> Iterator[str]:
    """Return the alias of a store on a SQLite database created for this test."""
    entry = {
        "ENGINE": "django.db.backends.sqlite3",
        "NAME": str(tmp_path / "project.sqlite3"),
        "OPTIONS": {"transaction_mode": "IMMEDIATE", "init_command": "PRAGMA journal_mode=WAL"},
    }
    whole = connections.configure_settings({"default": entry, LITE: dict(entry)})
    connections.settings[LITE] = whole[LITE]
    store = {"BACKEND": "database", "USING": LITE, "OPTIONS": {"DEADLINE": 10}}
    stores = django_settings.COORDINATION["STORES"]
    settings.COORDINATION = django_settings.COORDINATION | {"STORES": stores | {LITE: store}}
    try:
        sqlite_files.migrate(LITE)
        yield LITE
    finally:
        connections[LITE].close()
        del connections[LITE], connections.settings[LITE]


STORES = ["redis", "database", "sqlite", "zookeeper"]
