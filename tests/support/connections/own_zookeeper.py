"""A private ZooKeeper that tests may freeze, kill and wipe, and a proxy that drops replies."""

import contextlib
import os
import shutil
import signal
import socket
import struct
import subprocess
import threading
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

import pytest
from kazoo.client import KazooClient
from kazoo.protocol.serialization import CloseInstance, Connect

from config.servers import binaries
from config.servers.ports import free_port
from tests.support.tcp_proxy import LOOPBACK, TcpProxy, ignore, shut
from tests.support.waiting import until

_COMMIT = 14


class OwnZooKeeper:
    """One private server, or one of an ensemble, on a loopback port."""

    def __init__(
        self,
        folder: Path,
        *,
        number: int = 1,
        peers: tuple[str, ...] = (),
        java_options: tuple[str, ...] = (),
    ) -> None:
        self.folder = folder / f"zookeeper-{number}"
        self.port = free_port()
        self.hosts = f"127.0.0.1:{self.port}"
        self._number = number
        self._peers = peers
        self._java_options = java_options

    def start(self) -> None:
        """Start the server with its existing data, and wait until it serves requests."""
        self.launch()
        until(lambda: bool(self.mode()), "ZooKeeper serves")

    def launch(self) -> None:
        """Start the server without waiting."""
        data = self.folder / "data"
        data.mkdir(parents=True, exist_ok=True)
        (data / "myid").write_text(str(self._number))
        settings = {
            "tickTime": 500,
            "initLimit": 10,
            "syncLimit": 4,
            "dataDir": data,
            "clientPort": self.port,
            "clientPortAddress": "127.0.0.1",
            "maxClientCnxns": 0,
            "minSessionTimeout": 500,
            "admin.enableServer": "false",
            "4lw.commands.whitelist": "srvr",
        }
        lines = [f"{name}={value}" for name, value in settings.items()]
        (self.folder / "zoo.cfg").write_text("\n".join([*lines, *self._peers]) + "\n")
        java, classes = binaries.zookeeper()
        with (self.folder / "log").open("ab") as log:
            self.process = subprocess.Popen(
                [
                    java,
                    "-Xms32m",
                    "-Xmx128m",
                    "-Xss512k",
                    "-XX:+UseSerialGC",
                    "-XX:TieredStopAtLevel=1",
                    "-Dzookeeper.jmx.log4j.disable=true",
                    "-Dzookeeper.fastleader.maxNotificationInterval=1000",
                    *self._java_options,
                    "-cp",
                    classes,
                    "org.apache.zookeeper.server.quorum.QuorumPeerMain",
                    str(self.folder / "zoo.cfg"),
                ],
                cwd=self.folder,
                stdout=log,
                stderr=log,
            )

    def mode(self) -> str:
        """Return "standalone", "leader" or "follower", or "" if the server is not serving."""
        with contextlib.suppress(OSError):
            with socket.create_connection(("127.0.0.1", self.port), timeout=1) as connection:
                connection.sendall(b"srvr")
                for line in connection.makefile("r"):
                    if line.startswith("Mode: "):
                        return line[6:].strip()
        return ""

    def freeze(self) -> None:
        """Suspend the server. Its sockets stay open."""
        os.kill(self.process.pid, signal.SIGSTOP)
        # Its threads keep running until one of them has handled the signal.
        until(self._is_frozen, "ZooKeeper is frozen")

    def _is_frozen(self) -> bool:
        threads = Path(f"/proc/{self.process.pid}/task").glob("*/stat")
        return all(each.read_text().rpartition(")")[2].split()[0] == "T" for each in threads)

    def thaw(self) -> None:
        """Resume the server."""
        os.kill(self.process.pid, signal.SIGCONT)

    def kill(self) -> None:
        """Kill the server."""
        self.process.kill()
        self.process.wait()

    def empty(self) -> None:
        """Delete all of the server's data."""
        shutil.rmtree(self.folder / "data")

    @contextlib.contextmanager
    def client(self) -> Iterator[KazooClient]:
        """Yield a kazoo client, for inspecting the server."""
        client = KazooClient(self.hosts, timeout=5)
        try:
            client.start()
            yield client
        finally:
            client.stop()
            client.close()

    def end_session(self, session: int, password: bytes) -> None:
        """End a session by moving it to a new connection and closing it there."""
        connect = Connect(0, 0, 10_000, session, password, False).serialize()
        close = struct.pack("!ii", 1, CloseInstance.type)
        with socket.create_connection(("127.0.0.1", self.port), timeout=5) as moved:
            # Send both at once, or the session's owner could reclaim it in between.
            moved.sendall(
                b"".join(struct.pack("!i", len(each)) + each for each in (connect, close))
            )
            while moved.recv(65_536):
                pass


@pytest.fixture(scope="module")
def own_zookeeper(
    zookeeper_installed: None, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[OwnZooKeeper]:
    """Start a ZooKeeper that this module's tests may break, if they restore it."""
    server = OwnZooKeeper(tmp_path_factory.mktemp("own"))
    server.start()
    try:
        yield server
    finally:
        server.kill()


class LosingProxy(TcpProxy):
    """Forwards connections to a server, and on request drops the reply to the next Multi."""

    def __init__(self, port: int) -> None:
        self._losing = threading.Event()
        self._to_ignore = threading.Semaphore(0)
        self.lost = threading.Event()
        """Set once the server has applied the Multi and the connection was closed."""
        self._commits: dict[socket.socket, set[int]] = defaultdict(set)
        """The xids of each client's Multi requests."""
        super().__init__(port)
        self.hosts = f"{LOOPBACK}:{self.port}"

    def ignore_next_connection(self) -> None:
        """Accept the next connection and never reply on it, as a starting server can."""
        self._to_ignore.release()

    def lose_next(self) -> None:
        """Drop the reply to the next Multi, and close its connection."""
        self.lost.clear()
        self._losing.set()

    def serve(self, client):
        if self._to_ignore.acquire(blocking=False):
            ignore(client)
        else:
            super().serve(client)

    def forward(self, source, target, *, is_reply):
        target.sendall(_frame(source))  # the handshake, which has no xid
        while frame := _frame(source):
            xid, kind = struct.unpack_from("!ii", frame, 4)
            if not is_reply and kind == _COMMIT:
                self._commits[source].add(xid)
            if is_reply and xid in self._commits[target] and self._losing.is_set():
                self._losing.clear()
                shut(target)
                self.lost.set()
                return
            target.sendall(frame)


def _frame(source: socket.socket) -> bytes:
    """Read the next message with its length prefix. Return b"" at EOF."""
    head = _exactly(source, 4)
    return head + _exactly(source, struct.unpack("!i", head)[0]) if head else b""


def _exactly(source: socket.socket, count: int) -> bytes:
    data = b""
    while len(data) < count:
        part = source.recv(count - len(data))
        if not part:
            return b""
        data += part
    return data
