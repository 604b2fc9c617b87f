"""The base of the loopback proxies with which tests disturb or record connections."""

import socket
import threading
from contextlib import ExitStack, contextmanager, suppress
from socketserver import BaseRequestHandler, ThreadingTCPServer

from tests.support.server_thread import serving

LOOPBACK = "127.0.0.1"
READ_BYTES = 65_536


class Listener(ThreadingTCPServer):
    """Accepts connections until `stop()`, and calls `serve(client)` in a thread for each.

    `admit(client)` runs first, in the accepting thread, so it has seen every accepted connection
    when `stop()` returns. If it raises OSError, the connection is closed.
    """

    allow_reuse_address = True
    daemon_threads = True
    request_queue_size = 512

    def __init__(self, admit, serve, *, port=0):
        super().__init__((LOOPBACK, port), BaseRequestHandler)
        self._admit = admit
        self._serve = serve
        self._running = ExitStack()
        # The shutdown refuses connections at once and wakes the thread, so it need not poll.
        self._running.enter_context(
            serving(self, before_shutdown=lambda: shut(self.socket), poll_s=None)
        )

    def stop(self):
        """Close the port. Open connections are unaffected."""
        self._running.close()

    def verify_request(self, request, client_address):
        try:
            self._admit(request)
        except OSError:
            return False
        return True

    def finish_request(self, request, client_address):
        self._serve(request)

    def handle_error(self, request, client_address):
        """Let pytest fail the test. socketserver would only print the error."""
        raise  # noqa: PLE0704 - socketserver calls this in its `except` clause


class TcpProxy:
    """Forwards connections from its own `port` to another one, until it is closed.

    A subclass overrides `forward()` to disturb the data, or `serve()` to disturb a connection.
    It sets its attributes before it calls `__init__()`, which opens the port.
    """

    def __init__(self, port):
        self._target = (LOOPBACK, port)
        self._sockets_changed = threading.Condition()
        self._clients = set()
        self._pairs = set()
        self._listener = Listener(self._admit, self._serve_and_close)
        self.port = self._listener.server_address[1]

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._listener.stop()
        with self._sockets_changed:
            self.cut()
            shut(*self._clients)
            assert self._sockets_changed.wait_for(lambda: not self._clients, timeout=30)

    def cut(self, *, only_at_server=False):
        """Close each forwarded connection at both ends. New ones are still accepted."""
        with self._sockets_changed:
            for client, server in self._pairs:
                if not only_at_server:
                    shut(client)
                shut(server)

    def serve(self, client):
        """Forward one connection in both directions. The client's socket is closed afterwards."""
        with self.connect(client) as server:
            replies = threading.Thread(
                target=self._forward_and_shut, args=(server, client, True), daemon=True
            )
            replies.start()
            self._forward_and_shut(client, server, False)
            replies.join()

    def forward(self, source, target, *, is_reply):
        """Copy one direction of a connection. A return or an OSError ends the connection."""
        while data := source.recv(READ_BYTES):
            target.sendall(data)

    @contextmanager
    def connect(self, client):
        """Yield a new connection to the server for this client."""
        with socket.create_connection(self._target) as server:
            for end in (client, server):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            with self._sockets_changed:
                self._pairs.add((client, server))
            try:
                yield server
            finally:
                with self._sockets_changed:
                    self._pairs.remove((client, server))

    def _admit(self, client):
        with self._sockets_changed:
            self._clients.add(client)

    def _serve_and_close(self, client):
        try:
            with suppress(OSError):
                self.serve(client)
        finally:
            with self._sockets_changed:
                client.close()
                self._clients.remove(client)
                self._sockets_changed.notify_all()

    def _forward_and_shut(self, source, target, is_reply):
        try:
            with suppress(OSError):
                self.forward(source, target, is_reply=is_reply)
        finally:
            shut(target)  # which also ends the other direction


def ignore(client):
    """Leave a connection open without a reply, until the client or the proxy closes it."""
    while client.recv(READ_BYTES):
        pass


def shut(*sockets):
    """Shut the sockets down. Unlike `close()`, this wakes the threads that wait on them."""
    for each in sockets:
        with suppress(OSError):  # already closed
            each.shutdown(socket.SHUT_RDWR)
