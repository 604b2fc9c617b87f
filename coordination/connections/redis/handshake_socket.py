"""The socket over which redis-py logs in. It gives the whole handshake one deadline."""

import socket
from typing import Any

from coordination.runtime import clock, deadlines

_LAST_LOOK_S = 0.001
"""A reply that has arrived counts also after the deadline, as the process may have stalled."""


class HandshakeSocket:
    """Stands in for a socket, whose own timeout would start again at each read and write."""

    def __init__(self, raw: socket.socket, until: float) -> None:
        self.raw = raw
        self.received = bytearray()
        """All replies so far. redis-py removes the code from an error reply."""
        self._until = until

    def __getattr__(self, name: str) -> Any:
        return getattr(self.raw, name)

    def sendall(self, data: bytes) -> None:
        self._limit()
        self.raw.sendall(data)

    def recv(self, size: int, *flags: int) -> bytes:
        self._limit()
        data = self.raw.recv(size, *flags)
        self.received += data
        return data

    def recv_into(self, buffer: Any, *args: int) -> int:
        self._limit()
        count = self.raw.recv_into(buffer, *args)
        self.received += buffer[:count]
        return count

    def error_reply(self, error: Exception) -> str | None:
        """Return the server's whole error reply that redis-py has raised as `error`, if any."""
        lines = self.received.decode(errors="replace").split("\r\n")
        return next((line[1:] for line in lines if line[:1] == "-" and str(error) in line), None)

    def _limit(self) -> None:
        left_s = self._until - clock.monotonic()
        self.raw.settimeout(max(left_s, deadlines.least_wait_s(), _LAST_LOOK_S))
