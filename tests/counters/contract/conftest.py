"""Fixtures: the store under test, and a new counter for each test."""

import secrets
from collections.abc import Callable

import pytest

from coordination import counter
from coordination.counters.api import Counter
from tests.support.counters.counter_stores import (
    STORES,
    _django_db_helper,
    database_counters,
    redis_counters,
    sqlite_counters,
    zookeeper_counters,
)

__all__ = [
    "_django_db_helper",
    "database_counters",
    "redis_counters",
    "sqlite_counters",
    "zookeeper_counters",
]


@pytest.fixture(params=STORES)
def using(request: pytest.FixtureRequest, transactional_db: None) -> str:
    alias: str = request.getfixturevalue(f"{request.param}_counters")
    return alias


@pytest.fixture
def name() -> str:
    return f"test:{secrets.token_hex(6)}"


@pytest.fixture
def made(using: str, name: str) -> Callable[..., Counter]:
    """Return a factory for counters with this test's name."""

    def make(**options: object) -> Counter:
        return counter(name, using=using, **options)  # type: ignore[arg-type]

    return make
