"""A fixture that freezes the shared Redis server."""

import os
import signal
from collections.abc import Callable, Iterator

import pytest

from config.servers import Servers


@pytest.fixture
def freeze_redis(servers: Servers) -> Iterator[Callable[[], None]]:
    """Yield a function that freezes Redis. The server resumes after the test."""
    pid = servers.pid("redis")
    yield lambda: os.kill(pid, signal.SIGSTOP)
    os.kill(pid, signal.SIGCONT)
