"""Measures for which share of its time a worker's consumer is kept from reading messages."""

from coordination import runtime
from coordination.runtime import clock


class BusyTime:
    """A context manager that adds up the time in which any caller is inside it."""

    def __init__(self) -> None:
        self._mutex = runtime.reentrant_mutex()
        self._inside = 0
        self._busy_s = 0.0
        self._counted_at = self._taken_at = clock.monotonic()

    def __enter__(self) -> None:
        self._count(entering=1)

    def __exit__(self, *_: object) -> None:
        self._count(entering=-1)

    def take_share(self) -> float:
        """Return the busy share of the time since the last call."""
        with self._mutex:
            self._count(entering=0)
            period_s, busy_s = self._counted_at - self._taken_at, self._busy_s
            self._taken_at = self._counted_at
            self._busy_s = 0.0
            return busy_s / period_s if period_s else float(bool(self._inside))

    def _count(self, *, entering: int) -> None:
        with self._mutex:
            now = clock.monotonic()
            if self._inside:
                self._busy_s += now - self._counted_at
            self._counted_at = now
            self._inside += entering
