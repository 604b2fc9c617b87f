"""A proxy in front of PostgreSQL that drops replies on request."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager

from django.db import connections

from coordination.connections.postgresql import pool
from tests.support.tcp_proxy import READ_BYTES, TcpProxy, shut


class PostgresProxy(TcpProxy):
    """Forwards connections to a server on the loopback interface."""

    def __init__(self, port: int) -> None:
        self._losing = threading.Event()
        self._silent_to: bytes | None = None
        self.lost = threading.Event()
        """Set when a reply was dropped."""
        super().__init__(port)

    def lose_the_next_reply(self) -> None:
        """Let the server run the next request, then disconnect instead of forwarding its reply."""
        self._losing.set()

    def lose_replies_to(self, pattern: bytes) -> None:
        """Drop the reply to every request that contains these bytes."""
        self._silent_to = pattern

    def forward(self, source, target, *, is_reply):
        while data := source.recv(READ_BYTES):
            if is_reply and self._losing.is_set():
                self._losing.clear()
                self.lost.set()
                shut(source)  # so that no later request reaches the server
                return
            if not is_reply and self._silent_to is not None and self._silent_to in data:
                self._losing.set()
            target.sendall(data)


@contextmanager
def proxied() -> Iterator[PostgresProxy]:
    """Add the alias "proxied", which reaches the test database through the proxy."""
    to = connections.settings["default"]
    with PostgresProxy(int(to["PORT"])) as proxy:
        connections.settings["proxied"] = to | {"HOST": "127.0.0.1", "PORT": proxy.port}
        try:
            yield proxy
        finally:
            connections["proxied"].close()
            pool.drop_all()
            del connections["proxied"], connections.settings["proxied"]
