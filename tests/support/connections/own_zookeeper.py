"""A private ZooKeeper that tests may freeze, kill and wipe, and a proxy that drops replies."""

import contextlib
import os
import shutil
import signal
import socket
import struct
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path
from types import TracebackType

import pytest
from kazoo.client import KazooClient
from kazoo.protocol.serialization import CloseInstance, Connect

from config.servers import binaries
from config.servers.ports import free_port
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
                    *(java, "-Xms32m", "-Xmx128m", "-Xss512k", "-XX:+UseSerialGC"),
                    *("-XX:TieredStopAtLevel=1", "-Dzookeeper.jmx.log4j.disable=true"),
                    *("-Dzookeeper.fastleader.maxNotificationInterval=1000",),
                    *self._java_options,
                    *("-cp", classes, "org.apache.zookeeper.server.quorum.QuorumPeerMain"),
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


class LosingProxy:
    """Forwards connections to a server, and on request drops the reply to the next Multi."""

    def __init__(self, port: int) -> None:
        self._target = ("127.0.0.1", port)
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.hosts = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self._losing = threading.Event()
        self._ignoring = threading.Event()
        self._ignored: list[socket.socket] = []
        self.lost = threading.Event()
        """Set once the server has applied the Multi and the connection was closed."""
        self._pairs: list[tuple[socket.socket, socket.socket]] = []
        self._threads = [threading.Thread(target=self._accept, daemon=True)]

    def __enter__(self) -> LosingProxy:
        self._threads[0].start()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        with contextlib.suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
        self.cut()
        for thread in self._threads:
            thread.join(20)
        for each in self._ignored:
            each.close()

    def ignore_next_connection(self) -> None:
        """Accept the next connection and never reply on it, as a starting server can."""
        self._ignoring.set()

    def lose_next(self) -> None:
        """Drop the reply to the next Multi, and close its connection."""
        self.lost.clear()
        self._losing.set()

    def cut(self) -> None:
        """Close all connections. New ones are still accepted."""
        for pair in self._pairs:
            for end in pair:
                with contextlib.suppress(OSError):
                    end.shutdown(socket.SHUT_RDWR)

    def _accept(self) -> None:
        while True:
            try:
                client, _ = self._listener.accept()
                if self._ignoring.is_set():
                    self._ignoring.clear()
                    self._ignored.append(client)
                    continue
                server = socket.create_connection(self._target)
            except OSError:
                return
            self._pairs.append((client, server))
            commits: set[int] = set()
            for work in (self._forward_requests, self._forward_replies):
                thread = threading.Thread(target=work, args=(client, server, commits), daemon=True)
                self._threads.append(thread)
                thread.start()

    def _forward_requests(
        self, client: socket.socket, server: socket.socket, commits: set[int]
    ) -> None:
        with client, contextlib.suppress(OSError):
            first = True
            while frame := _frame(client):
                if not first:
                    xid, kind = struct.unpack_from("!ii", frame, 4)
                    if kind == _COMMIT:
                        commits.add(xid)
                first = False
                server.sendall(frame)
            server.shutdown(socket.SHUT_RDWR)

    def _forward_replies(
        self, client: socket.socket, server: socket.socket, commits: set[int]
    ) -> None:
        with server, contextlib.suppress(OSError):
            first = True
            while frame := _frame(server):
                lose = not first and struct.unpack_from("!i", frame, 4)[0] in commits
                if lose and self._losing.is_set():
                    self._losing.clear()
                    client.shutdown(socket.SHUT_RDWR)
                    self.lost.set()
                    return
                first = False
                client.sendall(frame)
            client.shutdown(socket.SHUT_RDWR)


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
