"""A three-node RabbitMQ cluster whose nodes reach each other only through a `Network`.

A node asks its port mapper (epmd) for a peer's port. Each node has its own port mapper, in which
the peers' names are registered with the ports of that node's links.
"""

import re
import socket
import struct
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from urllib.parse import urlsplit

from config.servers.ports import listens
from config.servers.processes import Program
from config.servers.rabbitmq import RabbitMQ
from config.servers.run_folder import RunFolder
from tests.support.partitions.network import Network
from tests.support.tcp_proxy import LOOPBACK
from tests.support.waiting import until

NUMBERS = (1, 2, 3)
CONFIGURATION = """
cluster_partition_handling = pause_minority
net_ticktime = 8
raft.wal_max_size_bytes = 16000000
"""
JOIN_THE_FIRST = """
cluster_formation.peer_discovery_backend = classic_config
cluster_formation.classic_config.nodes.1 = rabbitmq-1@localhost
cluster_formation.classic_config.nodes.2 = {name}@localhost
"""
_REGISTER, _NORMAL_NODE, _TCP, _VERSIONS = 120, 77, 0, (6, 5)
"""The fields of epmd's ALIVE2_REQ, from Erlang's distribution protocol."""


def node_name(number: int) -> str:
    """Return a node's name, in the network and in Erlang."""
    return f"rabbitmq-{number}"


class ClusterNode:
    """One node and its port mapper. `stack` stops them and removes their data."""

    def __init__(self, number: int, stack: ExitStack) -> None:
        self.name = node_name(number)
        self._stack = stack
        run = RunFolder()
        stack.callback(run.remove)
        self.server = RabbitMQ(run)
        self._mapper, self._program = self.server.install()
        self._environment = {
            **self._program.environment,
            "RABBITMQ_NODENAME": f"{self.name}@localhost",
        }
        self.url = self.server.environment()["RABBITMQ_URL"]
        self.peer_port = int(self._environment["RABBITMQ_DIST_PORT"])
        self._mapper_port = int(self._environment["ERL_EPMD_PORT"])
        self._cookie = self._program.folder / ".erlang.cookie"
        self._configure(CONFIGURATION)
        self._spawn(self._mapper)
        until(lambda: listens(self._mapper_port), "epmd listens")

    def join(self, first: ClusterNode) -> None:
        """Make this node join the cluster of `first`, and adopt its user, when it starts."""
        self._cookie.chmod(0o600)
        self._cookie.write_text(first._cookie.read_text())
        self._configure(JOIN_THE_FIRST.format(name=self.name))
        self.url = first.url.replace(
            f":{urlsplit(first.url).port}/", f":{urlsplit(self.url).port}/"
        )

    def register_peer(self, name: str, port: int) -> None:
        """Make this node look for a peer on `port`, for as long as the stack is open."""
        request = struct.pack(
            "!BHBBHHH", _REGISTER, port, _NORMAL_NODE, _TCP, *_VERSIONS, len(name)
        )
        request += name.encode() + b"\0\0"
        mapper = socket.create_connection((LOOPBACK, self._mapper_port), timeout=30)
        self._stack.enter_context(mapper)
        mapper.sendall(struct.pack("!H", len(request)) + request)
        assert mapper.recv(6)[1] == 0, f"epmd rejected the name {name}"

    def launch(self) -> None:
        """Start the node without waiting."""
        self._spawn(self._program)

    def wait_until_ready(self) -> None:
        """Wait until the node accepts clients."""
        until(self.server.ready, f"{self.name} accepts clients", within_s=120)

    def wait_until_paused(self) -> None:
        """Wait until the node has noticed that it is in the minority, and refuses clients."""
        port = urlsplit(self.url).port
        until(lambda: not listens(port), f"{self.name} pauses", within_s=90)

    def nodes_in(self, call: str) -> list[int]:
        """Call an Erlang function on this node, and return the numbers of the nodes in its result.

        rabbitmqctl would take seconds to start, and would wait for the isolated node.
        """
        done = subprocess.run(
            ["erl_call", "-address", f"{LOOPBACK}:{self.peer_port}", "-a", call],
            env=self._environment,
            capture_output=True,
            text=True,
            check=True,
            timeout=60,
        )
        return [int(number) for number in re.findall(r"rabbitmq-(\d)@", done.stdout)]

    def _configure(self, lines: str) -> None:
        with (self._program.folder / "rabbitmq.conf").open("a") as configuration:
            configuration.write(lines)

    def _spawn(self, program: Program) -> None:
        account = program.account
        assert program.log is not None
        with program.log.open("ab") as log:
            process = subprocess.Popen(
                program.arguments,
                cwd=program.folder,
                env=self._environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                user=None if account is None else account.uid,
                group=None if account is None else account.gid,
                extra_groups=None if account is None else [],
            )
        self._stack.callback(process.wait)
        self._stack.callback(process.kill)


class LinkedCluster:
    """The nodes by number. Clients connect to them directly."""

    def __init__(self, nodes: dict[int, ClusterNode]) -> None:
        self.nodes = nodes

    def wait_for_leader(self, queue: str, *, without: int | None = None) -> int:
        """Wait until all nodes but `without` agree on a queue's leader among them. Return it."""
        numbers = set(NUMBERS) - {without}
        call = f"ra_leaderboard lookup_leader ['%2F_concord.queue.{queue}']"
        views: list[list[int]] = []

        def is_settled() -> bool:
            views[:] = [self.nodes[number].nodes_in(call) for number in numbers]
            return any(all(view == [number] for view in views) for number in numbers)

        until(is_settled, f"the queue {queue} has a leader", within_s=90)
        return views[0][0]


@contextmanager
def linked_cluster(network: Network) -> Iterator[LinkedCluster]:
    """Run a cluster during the block."""
    with ExitStack() as stack:
        nodes = {number: ClusterNode(number, stack) for number in NUMBERS}
        for node in nodes.values():
            for peer in nodes.values():
                if peer is not node:
                    port = network.link(node.name, peer.name, peer.peer_port)
                    node.register_peer(peer.name, port)
        first, *others = nodes.values()
        first.launch()
        first.wait_until_ready()
        for node in others:
            node.join(first)
            node.launch()
        for node in others:
            node.wait_until_ready()
        assert sorted(first.nodes_in("rabbit_nodes all_running []")) == list(NUMBERS)
        yield LinkedCluster(nodes)
