"""A semaphore that stays usable when a signal handler raises."""

import queue
from functools import partial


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
        self.release = partial(self._free.put, None)
        """Releases one permit. A handler could raise on entry to a method written in Python."""

    def acquire(self, *, timeout: float = 0) -> bool:
        """Wait up to `timeout` seconds for a permit. Return whether one was acquired."""
        taken: list[None] = []
        try:
            # See `acquire_within`.
            taken.extend(map(self._free.get, (True,), (timeout,), strict=False))
        except queue.Empty:
            return False
        except BaseException:
            if taken:
                self.release()
            raise
        return True
