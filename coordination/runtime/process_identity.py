"""The name that identifies this process to operators, for example in a lock's event history."""

import os
import socket
from functools import lru_cache


def identity() -> str:
    """Return "host:pid". It is only displayed; no decision depends on it."""
    return _format_identity(os.getpid())


@lru_cache(maxsize=1)
def _format_identity(pid: int) -> str:
    return f"{socket.gethostname().split('.')[0][:40]}:{pid}"
