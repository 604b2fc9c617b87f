"""A TCP proxy that cuts or freezes all of its connections on request."""

import threading
from contextlib import contextmanager, suppress

from tests.support.tcp_proxy import READ_BYTES, TcpProxy


class UnreliableProxy(TcpProxy):
    """Forwards connections to a port of the loopback interface."""

    def __init__(self, port):
        self._flowing = threading.Event()
        self._flowing.set()
        self._is_refusing = False
        super().__init__(port)

    def __exit__(self, *_):
        self._flowing.set()
        super().__exit__()

    @contextmanager
    def refusing(self):
        """Cut each connection, and close new ones at once."""
        self._is_refusing = True
        self.cut()
        try:
            yield
        finally:
            self._is_refusing = False

    @contextmanager
    def frozen(self):
        """Hold all data back. Both ends see open connections."""
        self._flowing.clear()
        try:
            yield
        finally:
            self._flowing.set()

    @contextmanager
    def half_open(self):
        """Close each connection at the server, and hide that from the client."""
        with self.frozen():
            self.cut(only_at_server=True)
            yield

    def serve(self, client):
        self._flowing.wait()
        if not self._is_refusing:
            super().serve(client)

    def forward(self, source, target, *, is_reply):
        with suppress(OSError):
            while data := source.recv(READ_BYTES):
                self._flowing.wait()
                target.sendall(data)
        self._flowing.wait()  # A frozen proxy also holds the close back.
