"""A three-server ZooKeeper ensemble per test module, whose servers tests may freeze and kill."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

import pytest
from kazoo.handlers.threading import KazooTimeoutError

from config.servers.ports import free_port
from coordination import registry
from coordination.exceptions import OutcomeUnknown, StoreUnavailable
from coordination.locks.stores.zookeeper.store import ZooKeeperLocks
from tests.support.connections.own_zookeeper import OwnZooKeeper
from tests.support.locks.zookeeper_store import client_of, frozen
from tests.support.waiting import until

NUMBERS = (1, 2, 3)


class Ensemble:
    """Three ZooKeeper servers and their current roles."""

    def __init__(self, servers: list[OwnZooKeeper]) -> None:
        self.servers = servers
        self.hosts = ",".join(each.hosts for each in servers)

    def heal(self) -> None:
        """Restart the killed servers and wait until all are serving."""
        self._start()
        if not self._accepts_sessions():
            # After a freeze, each server may report that it is serving while no session can start.
            # The likely cause is ZOOKEEPER-4409, which kills a follower's SyncThread in 3.8.0.
            for each in self.servers:
                each.kill()
            self._start()

    def _start(self) -> None:
        for each in self.servers:
            if each.process.poll() is not None:
                each.launch()
        until(lambda: all(each.mode() for each in self.servers))

    def _accepts_sessions(self) -> bool:
        with suppress(KazooTimeoutError), self.servers[0].client():
            return True
        return False

    @property
    def leader(self) -> OwnZooKeeper:
        return next(each for each in self.servers if each.mode() == "leader")

    @property
    def followers(self) -> list[OwnZooKeeper]:
        return [each for each in self.servers if each.mode() == "follower"]

    def connected(self) -> OwnZooKeeper | None:
        """Return the server that this process's client is connected to."""
        client = client_of()
        try:
            port = client._connection._socket.getpeername()[1]
        except OSError, AttributeError:
            return None
        return next(each for each in self.servers if each.port == port)

    def connect_to(self, store: ZooKeeperLocks, *wanted: OwnZooKeeper) -> OwnZooKeeper:
        """Reconnect until the client, which chooses at random, is on one of these servers."""

        def found() -> bool:
            highest_token_with_retries(store)
            if self.connected() in wanted:
                return True
            registry.zookeeper_store("zookeeper").close()
            return False

        until(found)
        server = self.connected()
        assert server is not None
        return server

    @contextmanager
    def frozen(self, *servers: OwnZooKeeper) -> Iterator[None]:
        with ExitStack() as stack:
            for each in servers:
                stack.enter_context(frozen(each))
            yield


def highest_token_with_retries(store: ZooKeeperLocks) -> int:
    """Return the store's highest token, retrying until the store responds."""
    tokens: list[int] = []

    def responded() -> bool:
        try:
            tokens.append(store.highest_token())
        except StoreUnavailable, OutcomeUnknown:
            return False
        return True

    until(responded)
    return tokens[0]


@pytest.fixture(scope="module")
def _servers(
    zookeeper_installed: None, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Ensemble]:
    folder = tmp_path_factory.mktemp("ensemble")
    peers = tuple(f"server.{number}=127.0.0.1:{free_port()}:{free_port()}" for number in NUMBERS)
    servers = [OwnZooKeeper(folder, number=number, peers=peers) for number in NUMBERS]
    try:
        for each in servers:
            each.launch()
        yield Ensemble(servers)
    finally:
        for each in servers:
            each.kill()


@pytest.fixture
def ensemble(_servers: Ensemble) -> Ensemble:
    """Return the ensemble with all three servers running."""
    _servers.heal()
    return _servers
