"""TCP proxies that count what one process sends to PostgreSQL and to Redis.

Counting on the wire includes the statements that bypass Django's cursors, and excludes the other
processes that use the same servers.
"""

import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from io import BufferedIOBase
from socketserver import StreamRequestHandler, ThreadingTCPServer
from urllib.parse import urlsplit

Parser = Callable[[BufferedIOBase], Iterator[tuple[bytes, bool]]]
"""Yields each message of a client, and whether the message is a request."""


def postgresql_messages(stream: BufferedIOBase) -> Iterator[tuple[bytes, bool]]:
    """Parse an unencrypted connection. The requests are the messages Query and Execute."""
    head_bytes = 4  # Only the startup message has no type before its length.
    while len(head := stream.read(head_bytes)) == head_bytes:
        body = stream.read(int.from_bytes(head[-4:]) - 4)
        yield head + body, head[:-4] in (b"Q", b"E")
        head_bytes = 5


def redis_messages(stream: BufferedIOBase) -> Iterator[tuple[bytes, bool]]:
    """Parse commands, each of which is an array of strings."""
    while head := stream.readline():
        parts = [head]
        for _ in range(int(head[1:])):
            length = stream.readline()
            parts += [length, stream.read(int(length[1:]) + 2)]
        yield b"".join(parts), True


class CountingProxy(ThreadingTCPServer):
    """Forwards connections to one server. `url` is the server's URL with the proxy's address."""

    daemon_threads = True
    request_queue_size = 128

    def __init__(self, url: str, parse: Parser, default_port: int) -> None:
        super().__init__(("127.0.0.1", 0), _ForwardingHandler)
        parts = urlsplit(url)
        login, at, _ = parts.netloc.rpartition("@")
        self.url = parts._replace(netloc=f"{login}{at}127.0.0.1:{self.server_address[1]}").geturl()
        self.upstream = (parts.hostname, parts.port or default_port)
        self.parse = parse
        self.lock = threading.Lock()
        self.connections = self.requests = 0


class _ForwardingHandler(StreamRequestHandler):
    server: CountingProxy
    disable_nagle_algorithm = True

    def handle(self) -> None:
        proxy = self.server
        with proxy.lock:
            proxy.connections += 1
        with suppress(OSError), socket.create_connection(proxy.upstream) as upstream:
            upstream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            threading.Thread(target=self._copy_replies, args=(upstream,), daemon=True).start()
            for message, is_request in proxy.parse(self.rfile):
                with proxy.lock:
                    proxy.requests += is_request
                upstream.sendall(message)
            upstream.shutdown(socket.SHUT_RDWR)

    def _copy_replies(self, upstream: socket.socket) -> None:
        with suppress(OSError):
            while reply := upstream.recv(65_536):
                self.connection.sendall(reply)
            self.connection.shutdown(socket.SHUT_RDWR)


@contextmanager
def counting_proxy(url: str, parse: Parser, default_port: int) -> Iterator[CountingProxy]:
    """Run a proxy for the server at `url`, for the duration of the block."""
    with CountingProxy(url, parse, default_port) as proxy:
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        try:
            yield proxy
        finally:
            proxy.shutdown()
