"""Makes a fork wait until a thread has left a block whose state a child must not inherit."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

from coordination.runtime import hooks, mutexes

WAIT_S: Final = 5.0
"""After this time the fork goes ahead, because the block may be waiting for the forking thread."""


class ForkBarrier:
    """One thread at a time may be inside `closed()`."""

    def __init__(self) -> None:
        self._reset()
        hooks.register(before_fork=self._wait, after_fork_in_parent=self._open, reset=self._reset)

    @contextmanager
    def closed(self) -> Iterator[None]:
        """Keep other threads from forking during the block."""
        with self._mutex:
            yield

    def _reset(self) -> None:
        self._mutex = mutexes.reentrant_mutex()

    def _wait(self) -> None:
        self._mutex.acquire(timeout=WAIT_S)

    def _open(self) -> None:
        with suppress(RuntimeError):  # `_wait` has timed out
            self._mutex.release()
