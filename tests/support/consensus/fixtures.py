"""Fixtures that set up each kind of register store and return its `using` value."""

import secrets
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from django.conf import settings as django_settings
from django.db import connections
from pytest_django import DjangoDbBlocker, Settings

from coordination.consensus.core.reserved_names import PAXOS
from coordination.consensus.operations import bootstrap
from coordination.consensus.stores.backends import quorum
from coordination.consensus.stores.paxos.store import PaxosRegisters
from tests.support.connections.own_redis import OwnRedis

DEADLINE_S = 2.0
BOOTSTRAP_MS = 10_000
DURABLE = ("--appendonly", "yes", "--appendfsync", "always")
TABLES = ("concord_register", "concord_acceptor_cell", "concord_consensus_seat")
ALIASES = ("one", "two", "three")


class RedisQuorumServers:
    """Three Redis acceptors, private to a test module, that tests may freeze or kill."""

    def __init__(self, folder: Path) -> None:
        self.servers: dict[str, OwnRedis] = {}
        for alias in ALIASES:
            (folder / alias).mkdir()
            self.servers[alias] = OwnRedis(folder / alias, *DURABLE)

    def heal(self) -> None:
        """Resume the frozen servers and restart the killed ones."""
        for server in self.servers.values():
            if server.process.poll() is None:
                server.thaw()
            else:
                server.start()

    def empty(self) -> None:
        """Flush all servers and restore their durability settings."""
        for server in self.servers.values():
            with server.client() as client:
                client.flushall()
                client.config_set("appendfsync", "always")
                client.config_set("no-appendfsync-on-rewrite", "no")

    def stores(self) -> dict[str, dict[str, object]]:
        """Return the servers as entries of COORDINATION["STORES"]."""
        return {
            alias: {"BACKEND": "redis", "LOCATION": server.url}
            for alias, server in self.servers.items()
        }

    def close(self) -> None:
        """Kill all servers."""
        for server in self.servers.values():
            server.kill()


@pytest.fixture
def _django_db_helper(django_db_setup: None, django_db_blocker: DjangoDbBlocker) -> Iterator[None]:
    """Replace pytest-django's fixture, which truncates every table."""
    with django_db_blocker.unblock():
        yield
        with connections["default"].cursor() as cursor:
            for table in TABLES:
                cursor.execute(f"DELETE FROM {table}")


@pytest.fixture(scope="module")
def _quorum_servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RedisQuorumServers]:
    servers = RedisQuorumServers(tmp_path_factory.mktemp("acceptors"))
    try:
        yield servers
    finally:
        servers.close()


@pytest.fixture
def servers_of_quorum(_quorum_servers: RedisQuorumServers) -> Iterator[RedisQuorumServers]:
    """Three running, empty servers."""
    _quorum_servers.heal()
    _quorum_servers.empty()
    yield _quorum_servers
    _quorum_servers.heal()


@pytest.fixture
def elect(settings: Settings) -> Callable[..., PaxosRegisters]:
    """Return a function that configures stores as the quorum's acceptors."""

    def elect(
        stores: dict[str, dict[str, object]],
        acceptors: tuple[str, ...] = ALIASES,
        *,
        deadline_s: float = DEADLINE_S,
        bootstrapped: bool = True,
    ) -> PaxosRegisters:
        known = django_settings.COORDINATION
        settings.COORDINATION = known | {
            "STORES": known["STORES"] | stores,
            "CONSENSUS": {"ACCEPTORS": list(acceptors), "DEADLINE": deadline_s},
        }
        registers = quorum()
        if bootstrapped:
            bootstrap(registers, deadline_ms=BOOTSTRAP_MS)
        return registers

    return elect


@pytest.fixture
def redis_quorum(
    servers_of_quorum: RedisQuorumServers, elect: Callable[..., PaxosRegisters]
) -> str:
    """A quorum of three Redis servers."""
    elect(servers_of_quorum.stores())
    return PAXOS


@pytest.fixture
def mixed_quorum(
    servers_of_quorum: RedisQuorumServers,
    transactional_db: None,
    zookeeper_hosts: str,
    elect: Callable[..., PaxosRegisters],
) -> str:
    """A quorum of Redis, the test's PostgreSQL and ZooKeeper."""
    one = servers_of_quorum.stores()["one"]
    place = f"{zookeeper_hosts}/test-{secrets.token_hex(4)}"
    stores = {"one": one, "keeper": {"BACKEND": "zookeeper", "LOCATION": place}}
    elect(stores, ("one", "database", "keeper"))
    return PAXOS


@pytest.fixture
def postgresql_registers(transactional_db: None) -> str:
    return "database"


@pytest.fixture
def zookeeper_registers(zookeeper_hosts: str, settings: Settings) -> str:
    """A ZooKeeper store below a node that is private to the test."""
    keeper = {"BACKEND": "zookeeper", "LOCATION": f"{zookeeper_hosts}/test-{secrets.token_hex(4)}"}
    known = django_settings.COORDINATION
    settings.COORDINATION = known | {"STORES": known["STORES"] | {"keeper": keeper}}
    return "keeper"
