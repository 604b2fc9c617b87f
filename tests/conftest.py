"""Fixtures for all tests. ``tests/support/servers.py`` starts the servers behind them."""

import gc
import os
import shutil
from collections.abc import Iterator

import pytest
from celery import current_app
from django.conf import settings
from django.contrib.auth.hashers import PBKDF2PasswordHasher
from django.core.signals import setting_changed
from django.db import connections
from redis import Redis

from config.servers import ServerError, Servers, binaries
from coordination import conf, registry
from coordination.connections.django_db import slow_waits
from coordination.connections.postgresql import listener, pool
from coordination.health.api import reset_health
from coordination.health.probes import value_locations
from coordination.runtime import upcalls
from coordination.runtime.attempt_identity import current_attempt, exit_attempt
from coordination.transactions.deciding import healing
from coordination.transactions.participants import breakers
from tests.support.background_work import close_caches, scoped_leases
from tests.support.connections.plain_postgresql import plain_queues, plain_server
from tests.support.connections.redis_cluster import clustered, redis_cluster
from tests.support.databases import _django_db_helper, private_database
from tests.support.deadlines import _allow_time_limits_if_alone
from tests.support.environment import database_urls, missing
from tests.support.scratch_databases import drop_template
from tests.support.servers import servers as run_servers

__all__ = [
    "_allow_time_limits_if_alone",
    "_django_db_helper",
    "clustered",
    "plain_queues",
    "plain_server",
    "private_database",
    "redis_cluster",
]

STORE_DATABASE = 1
CACHE_DATABASE = 2

# Test users do not need a slow password hash.
PBKDF2PasswordHasher.iterations = 1
# Otherwise each test client would first list all static files.
settings.WHITENOISE_AUTOREFRESH = True


def pytest_collectstart() -> None:
    """Pause garbage collection, which would scan the growing list of tests again and again."""
    gc.disable()


def pytest_collection_finish() -> None:
    """Exclude the thousands of collected tests from garbage collection, which is then faster."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(10_000)  # the default would scan a syntax tree hundreds of times as it grows
    gc.enable()


@pytest.fixture(scope="module", autouse=True)
def _close_connections() -> Iterator[None]:
    """Close Django's connections after a module, which may have killed their server."""
    yield
    connections.close_all()
    # Django keeps the connection of a removed alias, and a later module may use the same alias.
    for alias in vars(connections._connections._storage).keys() - connections.settings.keys():
        del connections[alias]


@pytest.fixture(scope="module", autouse=True)
def _remove_staleness_reports() -> Iterator[None]:
    """Keep a module's use of the shared caches from the cache auditors of later modules."""
    yield
    close_caches()
    for client in _private_redis_databases(CACHE_DATABASE):
        for key in client.keys("*:reports"):
            client.delete(key)


@pytest.fixture(autouse=True)
def _close_own_connections() -> Iterator[None]:
    """Keep a test's PostgreSQL sessions, which all stores of a process share, from the next."""
    yield
    listener.stop_all()
    pool.drop_all()


@pytest.fixture(autouse=True)
def _forget_broker() -> Iterator[None]:
    """Keep a test's own broker from the next test: Celery keeps the first one that it has used."""
    yield
    app = current_app._get_current_object()
    app._pool = None
    if "amqp" in vars(app):
        app.amqp._producer_pool = None


@pytest.fixture(autouse=True)
def _stop_watching_slow_waits() -> None:
    """Keep an earlier test's block from making this test's slow statements open connections."""
    slow_waits._listeners.clear()
    healing._healers.clear()


@pytest.fixture(autouse=True)
def _end_attempts() -> Iterator[None]:
    """End the attempts of handlers that a test has called without a worker's own context."""
    yield
    while current_attempt() is not None:
        exit_attempt()


@pytest.fixture(autouse=True)
def _stop_renewing_leases() -> Iterator[None]:
    with scoped_leases():
        yield


@pytest.fixture(scope="session", autouse=True)
def _register_builtin_participants() -> None:
    """They register only once, which must not happen in a test's own copy of the registry."""
    upcalls.load_builtin_participants()


@pytest.fixture(scope="session", autouse=True)
def _drop_template_database() -> Iterator[None]:
    yield
    drop_template()


@pytest.fixture(autouse=True)
def _reset_circuit_breakers() -> None:
    """Keep circuit breakers that one test opened from affecting the next."""
    breakers.clear()


@pytest.fixture(autouse=True)
def _reset_health() -> Iterator[None]:
    """Keep the cached health and the probes' connections of one test from the next."""
    yield
    reset_health()


@pytest.fixture(scope="session", autouse=True)
def encrypting_packages() -> tuple[str, ...]:
    """Keep health from sampling for missing keys in every test. Return what it would sample."""
    packages = value_locations.PACKAGES
    value_locations.PACKAGES = ()
    return packages


@pytest.fixture(scope="module", autouse=True)
def _remove_encrypted_values(request: pytest.FixtureRequest) -> Iterator[None]:
    """Empty the shared store and caches after a module that had keys, which later tests lack."""
    had_keys = "security" in request.path.parts  # also in their subprocesses

    def note(setting: str, value: object, **_: object) -> None:
        nonlocal had_keys
        had_keys |= setting == "COORDINATION" and isinstance(value, dict) and "ENCRYPTION" in value

    setting_changed.connect(note)
    yield
    setting_changed.disconnect(note)
    if had_keys:
        for client in _private_redis_databases(STORE_DATABASE, CACHE_DATABASE):
            client.flushdb()


def _private_redis_databases(*numbers: int) -> Iterator[Redis]:
    """Yield a client for each database of the run's Redis, unless the environment named it."""
    if "redis" in run_servers.pids():
        server = run_servers.environment["REDIS_URL"].rsplit("/", 1)[0]
        for number in numbers:
            with Redis.from_url(f"{server}/{number}") as client:
                yield client


@pytest.fixture(scope="session")
def servers() -> Servers:
    """The private servers of this run."""
    return run_servers


@pytest.fixture(scope="session")
def rabbitmq_installed() -> None:
    try:
        binaries.rabbitmq()
    except ServerError:
        missing("rabbitmq-server")


@pytest.fixture(scope="session")
def chromium() -> str:
    """Return the path of the system's Chromium. Playwright's download is not used."""
    # The headless shell is faster, because it draws no browser window.
    found = shutil.which("chromium-headless-shell") or shutil.which("chromium")
    return found or missing("chromium")


@pytest.fixture(scope="session")
def rabbitmq_url(servers: Servers) -> str:
    """Start RabbitMQ on first use and return its URL."""
    if "RABBITMQ_URL" not in os.environ:
        try:
            binaries.rabbitmq()
        except ServerError:
            missing("rabbitmq-server")
    return servers.start("rabbitmq")["RABBITMQ_URL"]


@pytest.fixture(scope="session")
def zookeeper_installed() -> None:
    try:
        binaries.zookeeper()
    except ServerError:
        missing("libzookeeper-java")


@pytest.fixture(scope="session")
def zookeeper_hosts(servers: Servers, request: pytest.FixtureRequest) -> str:
    """Start ZooKeeper on first use and return its hosts."""
    if "ZOOKEEPER_HOSTS" not in os.environ:
        request.getfixturevalue("zookeeper_installed")
    return servers.start("zookeeper")["ZOOKEEPER_HOSTS"]


@pytest.fixture(scope="session")
def zookeeper_store(zookeeper_hosts: str) -> Iterator[str]:
    """Add a ZooKeeper store to the settings and yield its alias."""
    store = {"BACKEND": "zookeeper", "LOCATION": zookeeper_hosts}
    settings.COORDINATION["STORES"]["zookeeper"] = store
    conf.current.cache_clear()
    yield "zookeeper"
    # Close before the server stops, or the client would log the lost connection.
    registry.zookeeper_store("zookeeper").close()


@pytest.fixture
def ledgers(transactional_db: None) -> Iterator[None]:
    """Create a balance of 100 in each database and its participants, and empty the broker."""
    # The import registers participants, which needs Django to be set up.
    from tests.support.transactions import broker, ledger

    broker.clear()
    with ledger.ledgers():
        yield


@pytest.fixture
def process_environment(transactional_db: None) -> dict[str, str]:
    """Return the environment for a subprocess that uses this test's databases."""
    return os.environ | database_urls()
