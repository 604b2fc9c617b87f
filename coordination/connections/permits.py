"""Permits of one process: at most so many at once."""

import queue


class Permits:
    """As a semaphore of `threading`, and never left locked.

    That one enters a condition. A signal's handler that raises meanwhile, as Celery's soft time
    limit does, leaves it locked, and every later call would hang, whatever its deadline.
    """

    def __init__(self, number: int) -> None:
        """All of them are free."""
        self._free: queue.SimpleQueue[None] = queue.SimpleQueue()
        for _ in range(number):
            self._free.put(None)

    def acquire(self, *, timeout: float = 0) -> bool:
        """Whether there was one within so many seconds."""
        try:
            self._free.get(timeout=timeout)
        except queue.Empty:
            return False
        return True

    def release(self) -> None:
        """Give one back."""
        self._free.put(None)
