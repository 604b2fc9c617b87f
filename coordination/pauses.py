"""How long to wait before trying again what failed."""

from random import random

from coordination import clock
from coordination.kernel.backoff import backoff_ms


def pause_ms(failures: int, *, base_ms: int, cap_ms: int) -> int:
    """The pause after so many failures in a row, by chance, so that many do not come at once."""
    # Nothing is secured by this chance.
    return backoff_ms(failures, base_ms=base_ms, cap_ms=cap_ms, uniform=random())  # noqa: S311


class Pause:
    """Leaves a store alone that did not answer: twice as long after each failure in a row."""

    def __init__(self, first_s: float = 0.5, longest_s: float = 5.0) -> None:
        self._first_s, self._longest_s = first_s, longest_s
        self._next_s = first_s
        self._until = 0.0

    @property
    def lasts(self) -> bool:
        """Whether it is too early to try again."""
        return clock.monotonic() < self._until

    def begin(self) -> None:
        """It has just failed."""
        self._until = clock.monotonic() + self._next_s
        self._next_s = min(self._next_s * 2, self._longest_s)

    def reset(self) -> None:
        """It has just answered: the next pause is a short one again."""
        self._next_s = self._first_s
