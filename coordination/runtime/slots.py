"""A holder for one value, which several threads may try to set at once."""

from typing import Final

_KEY: Final = 0


class AtomicSlot[T]:
    """Empty, or has the first value that was offered. Each method is atomic without a lock.

    A lock could be left held by a signal handler's exception, or by a fork.
    """

    __slots__ = ("_values",)

    def __init__(self) -> None:
        self._values: dict[int, T] = {}

    def get(self) -> T | None:
        """Return the value, or None if the slot is empty."""
        return self._values.get(_KEY)

    def offer(self, value: T) -> T:
        """Set the value if the slot is empty. Return the value that it then has."""
        return self._values.setdefault(_KEY, value)

    def take(self) -> T | None:
        """Empty the slot, and return the value that it had."""
        return self._values.pop(_KEY, None)
