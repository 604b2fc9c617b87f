"""A real Redis Cluster on loopback ports."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from types import TracebackType

import pytest
import redis
from django.conf import settings as django_settings
from pytest_django import Settings
from redis.crc import key_slot

from config.servers.ports import free_port
from tests.support.connections.own_redis import OwnRedis
from tests.support.waiting import until

SLOTS = 16_384


class RedisCluster:
    """Primaries that share the slots evenly, optionally with one replica each."""

    def __init__(
        self,
        folder: Path,
        *,
        primaries: int = 3,
        replicated: bool = False,
        node_timeout_ms: int = 5000,
    ) -> None:
        """Configure the cluster. A server that is silent for `node_timeout_ms` counts as failed."""
        self._folder = folder
        self._number = primaries
        self._replicated = replicated
        self._node_timeout_ms = node_timeout_ms
        self._stack = ExitStack()
        self.servers: list[OwnRedis] = []
        """All servers, primaries first."""

    def __enter__(self) -> RedisCluster:
        try:
            self._start()
        except BaseException:
            self._stack.close()
            raise
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._stack.close()

    @property
    def url(self) -> str:
        """The URL of the first server."""
        return self.servers[0].url

    def client(self, server: OwnRedis) -> redis.Redis:
        """Return a redis-py client, for inspecting a server."""
        return self._stack.enter_context(server.client())

    def server_of(self, key: str) -> OwnRedis:
        """Return the server that currently holds a key, according to the cluster."""
        slot = key_slot(key.encode())
        for server in self.servers:
            if server.process.poll() is None:
                for first, last, (_, port, *_), *_ in self._slots(server):
                    if first <= slot <= last:
                        return next(each for each in self.servers if each.port == port)
        raise LookupError(key)

    def heal(self, server: OwnRedis) -> None:
        """Resume or restart a server, and wait until it replicates from its replacement."""
        if server.process.poll() is None:
            server.thaw()
        else:
            server.start()
        with server.client() as client:
            until(lambda: _follows(client), "it follows")

    def start_migration(self, key: str, to: OwnRedis) -> None:
        """Start migrating a key's slot. Requests for missing keys are redirected to `to`."""
        slot, source = key_slot(key.encode()), self.server_of(key)
        self._run(to, "IMPORTING", slot, source)
        self._run(source, "MIGRATING", slot, to)

    def migrate_keys(self, key: str, source: OwnRedis, to: OwnRedis) -> None:
        """Migrate all keys of the slot."""
        slot = key_slot(key.encode())
        with source.client() as client:
            while keys := client.execute_command("CLUSTER GETKEYSINSLOT", slot, 100):
                client.migrate("127.0.0.1", to.port, keys, 0, 5000)

    def finish_migration(self, key: str, source: OwnRedis, to: OwnRedis) -> None:
        """Finish the migration by assigning the slot to `to`."""
        for server in (to, source):
            self._run(server, "NODE", key_slot(key.encode()), to)

    def move(self, key: str, to: OwnRedis) -> None:
        """Migrate a key's slot to another server."""
        source = self.server_of(key)
        self.start_migration(key, to)
        self.migrate_keys(key, source, to)
        self.finish_migration(key, source, to)

    def _run(self, at: OwnRedis, what: str, slot: int, other: OwnRedis) -> None:
        with at.client() as client, other.client() as named:
            id_ = named.execute_command("CLUSTER MYID")
            client.execute_command("CLUSTER SETSLOT", slot, what, id_)

    def _slots(self, server: OwnRedis) -> list[list[list[str | int]]]:
        with server.client() as client:
            # redis-py would convert the reply to a dict.
            client.response_callbacks.clear()
            found: list[list[list[str | int]]] = client.execute_command("CLUSTER SLOTS")
            return found

    def _start(self) -> None:
        buses = []
        for number in range(self._number * (2 if self._replicated else 1)):
            folder = self._folder / str(number)
            folder.mkdir()
            buses.append(free_port())
            server = OwnRedis(
                folder,
                "--cluster-enabled",
                "yes",
                "--cluster-port",
                str(buses[-1]),
                "--cluster-node-timeout",
                str(self._node_timeout_ms),
                "--cluster-require-full-coverage",
                "no",
                "--repl-diskless-sync-delay",
                "0",
            )
            self._stack.callback(_end, server)
            self.servers.append(server)
        clients = [self.client(server) for server in self.servers]
        share = -(-SLOTS // self._number)
        for number, client in enumerate(clients[: self._number]):
            last = min(SLOTS, (number + 1) * share) - 1
            client.execute_command("CLUSTER ADDSLOTSRANGE", number * share, last)
        for client, epoch in zip(clients, range(1, len(clients) + 1), strict=True):
            client.execute_command("CLUSTER SET-CONFIG-EPOCH", epoch)
        for server, bus in zip(self.servers[1:], buses[1:], strict=True):
            clients[0].execute_command("CLUSTER MEET", "127.0.0.1", server.port, bus)
        until(lambda: all(map(self._is_whole, clients)), "all know each other")
        for number, replica in enumerate(clients[self._number :]):
            primary = clients[number].execute_command("CLUSTER MYID")
            replica.execute_command("CLUSTER REPLICATE", primary)
        for replica in clients[self._number :]:
            until(lambda replica=replica: _follows(replica), "it follows")

    def _is_whole(self, client: redis.Redis) -> bool:
        info = client.execute_command("CLUSTER INFO")
        return info["cluster_state"] == "ok" and int(info["cluster_size"]) == self._number


def _end(server: OwnRedis) -> None:
    if server.process.poll() is None:
        server.kill()


def _follows(client: redis.Redis) -> bool:
    info = client.info("replication")
    return info["role"] == "slave" and info["master_link_status"] == "up"


@pytest.fixture(scope="session")
def redis_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RedisCluster]:
    """Start three primaries, for tests that do not break them."""
    with RedisCluster(tmp_path_factory.mktemp("cluster")) as cluster:
        yield cluster


@pytest.fixture
def clustered(redis_cluster: RedisCluster, settings: Settings) -> str:
    """Add a store on the cluster, and return its alias."""
    store = {"BACKEND": "redis", "LOCATION": redis_cluster.url}
    stores = django_settings.COORDINATION["STORES"]
    settings.COORDINATION = django_settings.COORDINATION | {"STORES": stores | {"clustered": store}}
    return "clustered"
