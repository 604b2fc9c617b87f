"""Fixtures that return the alias of a queue store of each technology."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from django.conf import settings as django_settings
from django.db import connections
from pytest_django import Settings

from coordination.queues.client import aio
from tests.support.connections import sqlite_files

SQLITE = "sqlite"


@pytest.fixture
def redis_queues() -> str:
    """Return the alias of the test run's Redis."""
    return "redis"


@pytest.fixture
def postgresql_queues(_django_db_helper: None) -> str:
    """Return the alias of the test database. It needs `django_db(transaction=True)`."""
    return "database"


@pytest.fixture
def sqlite_queues(tmp_path: Path, settings: Settings, _django_db_helper: None) -> Iterator[str]:
    """Create a private SQLite database that Django can also use, and return its store alias."""
    connections.settings[SQLITE] = connections.settings["default"] | {
        "ENGINE": "django.db.backends.sqlite3",
        "NAME": tmp_path / "project.sqlite3",
        "OPTIONS": {},
    }
    store = {"BACKEND": "database", "USING": SQLITE, "OPTIONS": {"DEADLINE": 10}}
    stores = django_settings.COORDINATION["STORES"]
    settings.COORDINATION = django_settings.COORDINATION | {"STORES": stores | {SQLITE: store}}
    try:
        sqlite_files.migrate(SQLITE)
        yield SQLITE
    finally:
        # The asyncio worker threads keep connections to this test's file.
        aio._threads._executors.pop(SQLITE, None)
        connections[SQLITE].close()
        del connections[SQLITE], connections.settings[SQLITE]


@pytest.fixture
def rabbitmq_queues(rabbitmq_url: str, settings: Settings) -> str:
    """Return the alias of the test run's RabbitMQ, which starts on first use."""
    store = {"BACKEND": "rabbitmq", "LOCATION": rabbitmq_url}
    stores = django_settings.COORDINATION["STORES"]
    settings.COORDINATION = django_settings.COORDINATION | {"STORES": stores | {"rabbitmq": store}}
    return "rabbitmq"
