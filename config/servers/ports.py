"""Finds free ports on the loopback interface."""

import secrets
import socket
from pathlib import Path

from config.servers.errors import ServerError

_FIRST = 15_000
_RANGE = Path("/proc/sys/net/ipv4/ip_local_port_range")


def free_port() -> int:
    """Return a free port below the system's range of ephemeral ports.

    While a server restarts, an outgoing connection could take an ephemeral port. If it came from
    one of the server's own clients, that client would be connected to itself.
    """
    last = _first_client_port() - 1
    for _ in range(200):
        port = _FIRST + secrets.randbelow(max(last - _FIRST, 1_000))
        with socket.socket() as probe:
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
            return port
    raise ServerError("no free port on 127.0.0.1")


def _first_client_port() -> int:
    try:
        return int(_RANGE.read_text().split()[0])
    except (OSError, ValueError, IndexError):
        return 32_768


def listens(port: int) -> bool:
    """Return whether a process accepts connections on the loopback port."""
    with socket.socket() as probe:
        probe.settimeout(1)
        return probe.connect_ex(("127.0.0.1", port)) == 0
