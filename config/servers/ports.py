"""Finds free ports on the loopback interface."""

import fcntl
import os
import secrets
import socket
import tempfile
from functools import cache
from pathlib import Path

from config.servers.errors import ServerError

_FIRST = 15_000
_RANGE = Path("/proc/sys/net/ipv4/ip_local_port_range")
_reserved: set[int] = set()


def free_port() -> int:
    """Reserve and return a free port below the system's range of ephemeral ports.

    While a server restarts, an outgoing connection could take an ephemeral port. If it came from
    one of the server's own clients, that client would be connected to itself.
    """
    last = _first_client_port() - 1
    for _ in range(200):
        port = _FIRST + secrets.randbelow(max(last - _FIRST, 1_000))
        # Reserve first, because even a probe could make another process's server fail to bind.
        if not _reserve(port):
            continue
        with socket.socket() as probe:
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
            return port
    raise ServerError("no free port on 127.0.0.1")


def _reserve(port: int) -> bool:
    """Keep `port` from later `free_port` calls until this process exits. Return False if taken.

    A port looks free until its server has started, and again while the server restarts.
    """
    if port in _reserved:  # A process's own file locks do not conflict with each other.
        return False
    descriptor = _reservations_file()
    try:
        fcntl.lockf(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, port)
    except BlockingIOError, PermissionError:
        return False
    _reserved.add(port)
    return True


@cache
def _reservations_file() -> int:
    """Open the empty file in which this user's processes lock one byte for each reserved port."""
    path = Path(tempfile.gettempdir()) / f".concord-ports-{os.geteuid()}"
    return os.open(path, os.O_CREAT | os.O_RDWR | os.O_NOFOLLOW, 0o600)


def _first_client_port() -> int:
    try:
        return int(_RANGE.read_text().split()[0])
    except OSError, ValueError, IndexError:
        return 32_768


def listens(port: int) -> bool:
    """Return whether a process accepts connections on the loopback port."""
    with socket.socket() as probe:
        probe.settimeout(1)
        return probe.connect_ex(("127.0.0.1", port)) == 0
