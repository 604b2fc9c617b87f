"""Fixtures for the store under test and a unique queue name.

Mark a test of an optional feature with `@pytest.mark.needs(Capability.GROUPS)`. A module that sets
`ALSO_ON_CLUSTER = True` also runs on Redis Cluster.
"""

import secrets
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from coordination import queue
from coordination.queues.api import Queue
from coordination.queues.stores.backends import queue_store
from coordination.queues.stores.postgresql.store import PostgreSQLQueues
from coordination.queues.stores.protocol import QueueStore
from coordination.queues.stores.rabbitmq.store import RabbitMQQueues
from coordination.queues.stores.redis.store import RedisQueues
from coordination.queues.stores.sqlite.store import SqliteQueues
from tests.support.databases import ALIASES
from tests.support.queues.stores import (
    postgresql_queues,
    rabbitmq_queues,
    redis_queues,
    sqlite_queues,
)

__all__ = ["postgresql_queues", "rabbitmq_queues", "redis_queues", "sqlite_queues"]

HERE = Path(__file__).parent
COMMITS = pytest.mark.django_db(transaction=True, databases=ALIASES)
POSTGRESQL = pytest.param("postgresql", marks=COMMITS)

# Add a new store here.
STORES = ["redis", "cluster", "rabbitmq", POSTGRESQL, pytest.param("sqlite", marks=COMMITS)]
CAPABILITIES = {
    "redis": RedisQueues.capabilities,
    "cluster": RedisQueues.capabilities,
    "rabbitmq": RabbitMQQueues.capabilities,
    "postgresql": PostgreSQLQueues.capabilities,
    "sqlite": SqliteQueues.capabilities,
}


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Deselect tests of features that a store lacks. A separate test checks that using such a
    feature raises an error.
    """
    without = {each for each in items if _undeclared(each) or _skips_cluster(each)}
    if without:
        config.hook.pytest_deselected(items=list(without))
        items[:] = [each for each in items if each not in without]


def _undeclared(item: pytest.Item) -> bool:
    needed, call = item.get_closest_marker("needs"), getattr(item, "callspec", None)
    if needed is None or call is None or "using" not in call.params:
        return False
    return not CAPABILITIES[call.params["using"]] >= set(needed.args)


def _skips_cluster(item: pytest.Item) -> bool:
    call = getattr(item, "callspec", None)
    if call is None or call.params.get("using") != "cluster" or HERE not in item.path.parents:
        return False
    return not getattr(getattr(item, "module", None), "ALSO_ON_CLUSTER", False)


@pytest.fixture
def cluster_queues(clustered: str) -> str:
    return clustered


@pytest.fixture(params=STORES)
def using(request: pytest.FixtureRequest) -> str:
    alias: str = request.getfixturevalue(f"{request.param}_queues")
    return alias


@pytest.fixture
def store(using: str) -> QueueStore:
    return queue_store(using)


@pytest.fixture
def name() -> str:
    return f"test:{secrets.token_hex(6)}"


@pytest.fixture
def made(using: str, name: str) -> Callable[..., Queue]:
    """Return a factory for handles on this test's queue."""

    def make(**options: object) -> Queue:
        return queue(name, using=using, **options)

    return make


@pytest.fixture
def q(made: Callable[..., Queue]) -> Queue:
    """Return this test's queue, with default options."""
    return made()


@pytest.fixture
def threads() -> Iterator[ThreadPoolExecutor]:
    with ThreadPoolExecutor(8) as pool:
        yield pool
