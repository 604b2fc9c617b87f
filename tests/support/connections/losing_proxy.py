"""A TCP proxy that drops replies on request."""

import threading

from tests.support.tcp_proxy import LOOPBACK, READ_BYTES, TcpProxy


class LosingProxy(TcpProxy):
    """Forwards connections to a port. Dropping a reply also closes its connection."""

    def __init__(self, port: int) -> None:
        self._mutex = threading.Lock()
        self._to_lose = 0
        self.lost = 0
        super().__init__(port)
        self.url = f"redis://{LOOPBACK}:{self.port}/0"

    def lose(self, number: int = 1) -> None:
        """Drop the next `number` replies."""
        with self._mutex:
            self._to_lose = number

    def lead_to(self, port: int) -> None:
        """Send new connections to this port. Open connections are unaffected."""
        self._target = (LOOPBACK, port)

    def forward(self, source, target, *, is_reply):
        while data := source.recv(READ_BYTES):
            if is_reply and self._is_to_be_lost():
                return
            target.sendall(data)

    def _is_to_be_lost(self) -> bool:
        with self._mutex:
            if self._to_lose == 0:
                return False
            self._to_lose -= 1
            self.lost += 1
            return True
