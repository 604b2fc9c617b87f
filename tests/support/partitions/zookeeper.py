"""A three-server ZooKeeper ensemble whose servers reach each other only through a `Network`."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import permutations
from pathlib import Path

import psutil

from config.servers.ports import free_port
from tests.support.connections.own_zookeeper import OwnZooKeeper
from tests.support.partitions.network import Network
from tests.support.tcp_proxy import LOOPBACK
from tests.support.waiting import until

NUMBERS = (1, 2, 3)


def node_name(number: int) -> str:
    """Return a server's name in the network."""
    return f"zookeeper-{number}"


class LinkedEnsemble:
    """The servers by number. Clients connect to them directly."""

    def __init__(self, folder: Path, network: Network) -> None:
        # The quorum and election ports at which the first server of each pair finds the second.
        self._ports = {(number, number): (free_port(), free_port()) for number in NUMBERS}
        for source, target in permutations(NUMBERS, 2):
            link = partial(network.link, node_name(source), node_name(target))
            quorum, election = self._ports[target, target]
            rewrite = partial(self._redirect_callback, source, target)
            self._ports[source, target] = link(quorum), link(election, rewrite=rewrite)
        self.servers = {
            number: OwnZooKeeper(folder, number=number, peers=self._peers(number))
            for number in NUMBERS
        }

    def _peers(self, number: int) -> tuple[str, ...]:
        return tuple(
            "server.{}={}:{}:{}".format(peer, LOOPBACK, *self._ports[number, peer])
            for peer in NUMBERS
        )

    def _redirect_callback(self, source: int, target: int, data: bytes) -> bytes:
        """Replace the address at which `source` asks to be called back by that of a link."""
        own, linked = (f"{LOOPBACK}:{self._ports[each, source][1]}" for each in (source, target))
        assert len(own) == len(linked), "the message starts with its length"
        return data.replace(own.encode(), linked.encode())

    def direct_connections(self) -> list[object]:
        """Return the connections between the servers that bypass the network."""
        own_ports = {port for number in NUMBERS for port in self._ports[number, number]}
        return [
            connection
            for server in self.servers.values()
            for connection in psutil.Process(server.process.pid).net_connections()
            if connection.raddr and connection.raddr.port in own_ports
        ]

    def modes(self) -> dict[int, str]:
        """Return each server's role, which is "" while the server has no quorum."""
        return {number: server.mode() for number, server in self.servers.items()}

    def wait_for_leader(self, *, without: int | None = None) -> int:
        """Wait until all servers but `without` serve and that one does not. Return the leader."""
        modes: dict[int, str] = {}

        def is_settled() -> bool:
            modes.update(self.modes())
            serving = {number for number, mode in modes.items() if mode}
            return serving == set(NUMBERS) - {without} and "leader" in modes.values()

        until(is_settled, "ZooKeeper elects a leader", within_s=90)
        return next(number for number, mode in modes.items() if mode == "leader")


@contextmanager
def linked_ensemble(folder: Path, network: Network) -> Iterator[LinkedEnsemble]:
    """Run an ensemble during the block."""
    ensemble = LinkedEnsemble(folder, network)
    with ExitStack() as stack:
        for server in ensemble.servers.values():
            server.launch()
            stack.callback(server.kill)
        ensemble.wait_for_leader()
        yield ensemble
