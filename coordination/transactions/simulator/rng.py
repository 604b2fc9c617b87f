"""A seeded random number generator that gives the same numbers on every machine and Python version.

The `random` module may change its output between Python versions, and seeds are kept for years.
"""

from collections.abc import Sequence

_MASK = (1 << 64) - 1


def derive_state(seed: int, stream: int) -> int:
    """Return the 64-bit initial state of a random number generator, mixed with SplitMix64.

    Each value of `stream` gives an independent sequence of numbers for the same seed.
    """
    state = (seed * 0x9E3779B97F4A7C15 + stream * 0xD1B54A32D192ED03 + 1) & _MASK
    state = ((state ^ (state >> 30)) * 0xBF58476D1CE4E5B9) & _MASK
    state = ((state ^ (state >> 27)) * 0x94D049BB133111EB) & _MASK
    return state ^ (state >> 31)


class SeededRandom:
    """A deterministic random number generator (Knuth's 64-bit linear congruential generator)."""

    __slots__ = ("_state",)

    def __init__(self, seed: int, *, stream: int = 0) -> None:
        self._state = derive_state(seed, stream)

    def below(self, bound: int) -> int:
        """Return a number in [0, bound)."""
        self._state = state = (self._state * 6364136223846793005 + 1442695040888963407) & _MASK
        return (state >> 33) % bound

    def percent(self, share: int) -> bool:
        """Return True with a probability of `share` percent."""
        return self.below(100) < share

    def pick[Item](self, items: Sequence[Item]) -> Item:
        """Return one of the items."""
        return items[self.below(len(items))]
