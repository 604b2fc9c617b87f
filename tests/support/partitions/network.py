"""A network of TCP proxies between named nodes, any of which a test can cut off without root."""

import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from typing import Self

from tests.support.tcp_proxy import READ_BYTES, TcpProxy

Rewrite = Callable[[bytes], bytes]


class Link(TcpProxy):
    """A proxy between two nodes, which may change the data that it passes."""

    def __init__(self, port: int, wait_until_connected: Callable[[], bool], rewrite: Rewrite):
        self._wait_until_connected = wait_until_connected
        self._rewrite = rewrite
        super().__init__(port)

    def serve(self, client):
        was_cut = self._wait_until_connected()
        if not was_cut:
            super().serve(client)

    def forward(self, source, target, *, is_reply):
        with suppress(OSError):
            while data := source.recv(READ_BYTES):
                self._wait_until_connected()
                target.sendall(self._rewrite(data))
        self._wait_until_connected()


class Network:
    """The links between nodes.

    A link to or from an isolated node goes silent: it passes neither data nor the closing of a
    connection. After healing, open connections deliver their data late, as TCP's retransmissions
    do, and connections that were attempted in the meantime fail.
    """

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._isolated: set[str] = set()
        self._links: list[Link] = []
        self._closed = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        with ExitStack() as closing, self._changed:
            for link in self._links:
                closing.push(link)
                link.cut()  # before the data that is held back can pass
            self._closed = True
            self._changed.notify_all()

    def link(
        self, source: str, target: str, port: int, *, rewrite: Rewrite = lambda data: data
    ) -> int:
        """Return a new port through which `source` reaches `target`'s `port`."""
        link = Link(port, partial(self._wait_until_connected, {source, target}), rewrite)
        self._links.append(link)
        return link.port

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
