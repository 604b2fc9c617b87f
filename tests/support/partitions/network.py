"""A network of TCP proxies between named nodes, any of which a test can cut off without root."""

import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import NamedTuple, Self

LOOPBACK = "127.0.0.1"
Rewrite = Callable[[bytes], bytes]


class Link(NamedTuple):
    """The two nodes of a link, the port that it leads to, and a change to the data it passes."""

    nodes: set[str]
    port: int
    rewrite: Rewrite


class Network:
    """The links between nodes.

    A link to or from an isolated node goes silent: it passes neither data nor the closing of a
    connection. After healing, open connections deliver their data late, as TCP's retransmissions
    do, and connections that were attempted in the meantime fail.
    """

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._isolated: set[str] = set()
        self._sockets: set[socket.socket] = set()
        self._closed = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        with self._changed:
            self._closed = True
            self._changed.notify_all()
            _shut_down(*self._sockets)
            assert self._changed.wait_for(lambda: not self._sockets, timeout=30)

    def link(
        self, source: str, target: str, port: int, *, rewrite: Rewrite = lambda data: data
    ) -> int:
        """Return a new port through which `source` reaches `target`'s `port`."""
        listener = socket.create_server((LOOPBACK, 0), backlog=512)
        with self._changed:
            self._sockets.add(listener)
        _start(self._accept, listener, Link({source, target}, port, rewrite))
        return listener.getsockname()[1]

    @contextmanager
    def isolated(self, node: str) -> Iterator[None]:
        """Cut every link of the node during the block."""
        with self._changed:
            self._isolated.add(node)
        try:
            yield
        finally:
            with self._changed:
                self._isolated.remove(node)
                self._changed.notify_all()

    def _wait_until_connected(self, nodes: set[str]) -> bool:
        """Block while one of the nodes is isolated. Return whether the call had to wait."""
        with self._changed:
            was_cut = bool(nodes & self._isolated)
            self._changed.wait_for(lambda: self._closed or not nodes & self._isolated)
        return was_cut

    @contextmanager
    def _owning(self, owned: socket.socket) -> Iterator[socket.socket]:
        """Close the socket after the block, and interrupt the block if the network closes."""
        with self._changed:
            self._sockets.add(owned)
            if self._closed:
                _shut_down(owned)
        try:
            yield owned
        finally:
            with self._changed:
                owned.close()
                self._sockets.remove(owned)
                self._changed.notify_all()

    def _accept(self, listener: socket.socket, link: Link) -> None:
        with self._owning(listener), suppress(OSError):
            while True:
                _start(self._serve, listener.accept()[0], link)

    def _serve(self, client: socket.socket, link: Link) -> None:
        with self._owning(client), suppress(OSError):
            if self._wait_until_connected(link.nodes):
                return
            with self._owning(socket.create_connection((LOOPBACK, link.port))) as server:
                replies = _start(self._forward, server, client, link)
                self._forward(client, server, link)
                replies.join()

    def _forward(self, source: socket.socket, target: socket.socket, link: Link) -> None:
        with suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(65_536):
                self._wait_until_connected(link.nodes)
                target.sendall(link.rewrite(data))
        self._wait_until_connected(link.nodes)
        _shut_down(source, target)


def _start(work, *arguments) -> threading.Thread:
    thread = threading.Thread(target=work, args=arguments, daemon=True)
    thread.start()
    return thread


def _shut_down(*sockets: socket.socket) -> None:
    for each in sockets:
        with suppress(OSError):
            each.shutdown(socket.SHUT_RDWR)
