"""A TCP proxy that cuts or freezes all of its connections on request."""

import socket
import threading
from contextlib import contextmanager, suppress


class UnreliableProxy:
    """Forwards connections to a port of the loopback interface."""

    def __init__(self, port):
        self._target = ("127.0.0.1", port)
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port = self._listener.getsockname()[1]
        self._pairs = []
        self._flowing = threading.Event()
        self._flowing.set()
        self._is_refusing = False
        self._threads = [threading.Thread(target=self._serve)]

    def __enter__(self):
        self._threads[0].start()
        return self

    def __exit__(self, *_):
        self._listener.shutdown(socket.SHUT_RDWR)  # which wakes accept()
        self._flowing.set()
        self._threads[0].join()
        self.cut()
        for thread in self._threads:
            thread.join()
        for each in (self._listener, *(end for pair in self._pairs for end in pair)):
            each.close()

    def cut(self):
        """Close each connection at both ends."""
        for client, server in list(self._pairs):
            _shut(client)
            _shut(server)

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
            for _, server in list(self._pairs):
                _shut(server)
            yield

    def _serve(self):
        while True:
            try:
                client, _ = self._listener.accept()
            except OSError:
                return
            self._flowing.wait()
            try:
                if self._is_refusing:
                    raise ConnectionRefusedError
                server = socket.create_connection(self._target)
            except OSError:
                client.close()
                continue
            self._pairs.append((client, server))
            for here, there in ((client, server), (server, client)):
                there.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                self._threads.append(threading.Thread(target=self._pump, args=(here, there)))
                self._threads[-1].start()

    def _pump(self, here, there):
        with suppress(OSError):
            while data := here.recv(65_536):
                self._flowing.wait()
                there.sendall(data)
        self._flowing.wait()
        _shut(here)
        _shut(there)


def _shut(each):
    with suppress(OSError):  # already closed
        each.shutdown(socket.SHUT_RDWR)
