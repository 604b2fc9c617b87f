"""A private Redis that a test may freeze, kill and restart, and a proxy that drops a reply."""

import os
import signal
import socket
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
import redis
from pytest_django import Settings

from config.servers import binaries
from config.servers.ports import free_port
from config.servers.redis import start_command
from coordination import registry
from coordination.counters.stores.backends import counter_store, window_store
from coordination.locks.stores.backends import lock_store
from coordination.queues.stores.backends import queue_store
from tests.support.connections.certificates import write_certificate
from tests.support.deadlines import GENEROUS_S, short_deadline
from tests.support.tcp_proxy import LOOPBACK, READ_BYTES, TcpProxy, ignore
from tests.support.waiting import until


class OwnRedis:
    """One private server on a loopback port, by default without persistence."""

    def __init__(self, folder: Path, *options: str) -> None:
        self.folder = folder
        self.port = free_port()
        self._options = options
        self.url = f"redis://127.0.0.1:{self.port}/0"
        self.start()

    def start(self) -> None:
        """Start the server and wait until it is ready."""
        options = ["--port", str(self.port), "--bind", "127.0.0.1", "--save", "", *self._options]
        self.process = subprocess.Popen(
            start_command(str(binaries.redis()), *options),
            cwd=self.folder,
            stdout=subprocess.PIPE,
            text=True,
        )
        assert self.process.stdout is not None
        log: list[str] = []
        for line in self.process.stdout:
            log.append(line)
            if "eady to accept connections" in line:
                # A server that logs much would otherwise fill the pipe, and block.
                self.process.stdout.close()
                return
        raise RuntimeError("redis-server did not start: " + "".join(log))

    def freeze(self) -> None:
        """Suspend the server. Its sockets stay open."""
        os.kill(self.process.pid, signal.SIGSTOP)
        # The server keeps running until one of its threads has handled the signal.
        changes = os.WSTOPPED | os.WEXITED | os.WNOWAIT | os.WNOHANG
        change = until(lambda: os.waitid(os.P_PID, self.process.pid, changes))
        assert change.si_code == os.CLD_STOPPED, f"Redis has exited: {change}"

    def thaw(self) -> None:
        """Resume the server."""
        os.kill(self.process.pid, signal.SIGCONT)

    def kill(self) -> None:
        """Kill the server. Does nothing if it has already exited."""
        self.process.kill()
        self.process.wait()
        if self.process.stdout is not None:
            self.process.stdout.close()

    def enable_aof(self) -> None:
        """Let processes outside a test run write messages, counters and values, until a restart."""
        with self.client() as client:
            client.config_set("appendonly", "yes")

    def client(self) -> redis.Redis:
        """Return a redis-py client, for inspecting the server."""
        return redis.Redis.from_url(self.url, decode_responses=True)


@pytest.fixture
def own_redis(tmp_path: Path) -> Iterator[OwnRedis]:
    """Start a Redis that this test may freeze or kill."""
    server = OwnRedis(tmp_path)
    try:
        yield server
    finally:
        server.kill()


def as_only_store(
    own: OwnRedis, settings: Settings, *, deadline_s: float = GENEROUS_S, **more: object
) -> OwnRedis:
    """Make this server the project's only store, and add `more` settings."""
    store = {"BACKEND": "redis", "LOCATION": own.url, "OPTIONS": {"DEADLINE": deadline_s}}
    settings.COORDINATION = {"NODE": "test", "STORES": {"redis": store}, "DEFAULT": "redis", **more}
    return own


@contextmanager
def unresponsive(own: OwnRedis) -> Iterator[None]:
    """Freeze the server of the store "redis", and shorten the store's deadline meanwhile."""
    getters = (registry.redis_store, lock_store, queue_store, counter_store, window_store)
    with short_deadline(*(get("redis") for get in getters)):
        own.freeze()
        try:
            yield
        finally:
            own.thaw()


@pytest.fixture
def own(own_redis: OwnRedis, settings: Settings) -> OwnRedis:
    """Return a private Redis that is the project's only store."""
    return as_only_store(own_redis, settings)


@pytest.fixture
def tls_url(tmp_path: Path) -> Iterator[str]:
    """Start a Redis with TLS, and yield its URL."""
    certificate, key = write_certificate(tmp_path, "127.0.0.1")
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    server = OwnRedis(
        tmp_path, "--tls-port", str(port), "--tls-auth-clients", "no",
        "--tls-cert-file", str(certificate), "--tls-key-file", str(key),
    )  # fmt: skip
    try:
        yield f"rediss://127.0.0.1:{port}/1?ssl_ca_certs={certificate}"
    finally:
        server.kill()


class CuttingProxy(TcpProxy):
    """Forwards one connection. After `cut_after` requests it drops a reply and disconnects."""

    def __init__(self, port: int, *, cut_after: int) -> None:
        self._cut_after = cut_after
        self._to_forward = threading.Semaphore(1)
        super().__init__(port)
        self.url = f"redis://{LOOPBACK}:{self.port}/0"

    def serve(self, client):
        if not self._to_forward.acquire(blocking=False):
            ignore(client)
            return
        with self.connect(client) as server:
            for _ in range(self._cut_after):
                server.sendall(client.recv(READ_BYTES))
                client.sendall(server.recv(READ_BYTES))
            server.sendall(client.recv(READ_BYTES))
            # The reply proves that the server ran the command. The client never sees it.
            assert server.recv(READ_BYTES)
