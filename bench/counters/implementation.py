"""The description of a counter implementation under test."""

from collections.abc import Callable
from dataclasses import dataclass

BATCH_SIZE = 64
"""The size of a batch."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CounterImplementation:
    """One counter implementation."""

    name: str
    make: Callable[[str], Callable[[], None]]
    """Connects in the calling process and returns an operation that adds `each` to a counter."""
    value: Callable[[str], int]
    """Returns a counter's value."""
    each: int = 1
    chunk_s: float = 0.04
