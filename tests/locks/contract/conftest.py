"""Fixtures for the store under test and a unique lock name."""

import secrets
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from coordination import lock
from coordination.locks.api import Lock
from coordination.locks.stores.backends import lock_store
from coordination.locks.stores.protocol import LockStore
from tests.support.locks.lock_stores import (
    STORES,
    connected_store,
    postgresql_locks,
    redis_locks,
    sqlite_locks,
    zookeeper_locks,
)

__all__ = ["postgresql_locks", "redis_locks", "sqlite_locks", "zookeeper_locks"]


@pytest.fixture(params=STORES)
def using(request: pytest.FixtureRequest) -> str:
    return connected_store(request)


@pytest.fixture
def store(using: str) -> LockStore:
    return lock_store(using)


@pytest.fixture
def name() -> str:
    return f"test:{secrets.token_hex(6)}"


@pytest.fixture
def made(using: str, name: str) -> Callable[..., Lock]:
    """Return a factory for locks with this test's name."""

    def make(**options: object) -> Lock:
        return lock(name, using=using, **options)

    return make


@pytest.fixture
def threads() -> Iterator[ThreadPoolExecutor]:
    with ThreadPoolExecutor(8) as pool:
        yield pool
