"""A semaphore that stays usable when a signal handler raises."""

import queue


class SignalSafeSemaphore:
    """Like `threading.Semaphore`, but safe against exceptions from signal handlers.

    The standard semaphore uses a `threading.Condition`. If a signal handler raises while the
    condition is held, as Celery's soft time limit can, the condition stays locked. Every later call
    then hangs, regardless of its timeout.
    """

    def __init__(self, number: int) -> None:
        """Start with `number` free permits."""
        self._free: queue.SimpleQueue[None] = queue.SimpleQueue()
        for _ in range(number):
            self._free.put(None)

    def acquire(self, *, timeout: float = 0) -> bool:
        """Wait up to `timeout` seconds for a permit. Return whether one was acquired."""
        try:
            self._free.get(timeout=timeout)
        except queue.Empty:
            return False
        return True

    def release(self) -> None:
        """Release one permit."""
        self._free.put(None)
