"""A proxy in front of PostgreSQL that drops replies on request."""

import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from types import TracebackType

from django.db import connections

from coordination.connections.postgresql import pool


class PostgresProxy:
    """Forwards connections to a server on the loopback interface."""

    def __init__(self, port: int) -> None:
        self._target = ("127.0.0.1", port)
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self._listener.getsockname()[1]
        self._losing = threading.Event()
        self._silent_to: bytes | None = None
        self.lost = threading.Event()
        """Set when a reply was dropped."""
        self._open: list[socket.socket] = []
        self._threads = [threading.Thread(target=self._serve)]

    def lose_the_next_reply(self) -> None:
        """Let the server run the next request, then disconnect instead of forwarding its reply."""
        self._losing.set()

    def lose_replies_to(self, pattern: bytes) -> None:
        """Drop the reply to every request that contains these bytes."""
        self._silent_to = pattern

    def __enter__(self) -> PostgresProxy:
        self._threads[0].start()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        # Only a shutdown wakes the thread that is blocked in accept().
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
        self._hang_up()
        for thread in self._threads:
            thread.join(20)
        for each in self._open:
            each.close()

    def _serve(self) -> None:
        while True:
            try:
                client, _ = self._listener.accept()
            except OSError:
                return
            server = socket.create_connection(self._target)
            self._open += [client, server]
            for here, there, reply in ((client, server, False), (server, client, True)):
                pump = threading.Thread(
                    target=self._pump, args=(here, there), kwargs={"reply": reply}
                )
                self._threads.append(pump)
                pump.start()

    def _pump(self, here: socket.socket, there: socket.socket, *, reply: bool) -> None:
        try:
            while data := here.recv(65_536):
                if reply and self._losing.is_set():
                    self._losing.clear()
                    self.lost.set()
                    break
                if not reply and self._silent_to is not None and self._silent_to in data:
                    self._losing.set()
                there.sendall(data)
        except OSError:
            pass
        for each in (here, there):
            _shut(each)

    def _hang_up(self) -> None:
        for each in self._open:
            _shut(each)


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


def _shut(each: socket.socket) -> None:
    with suppress(OSError):  # already closed
        each.shutdown(socket.SHUT_RDWR)
