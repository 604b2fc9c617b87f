"""The description of a lock implementation under test."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass

LEASE_S = 30
WAIT_S = 60
"""How long a contender waits, if the implementation needs a limit. It exceeds any chunk."""

Hold = Callable[[str], AbstractContextManager[object]]
"""Waits for the named lock and holds it during the block."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LockImplementation:
    """One lock implementation. `make` connects in the calling process and thread."""

    name: str
    make: Callable[[], Hold]
    chunk_s: float = 0.04
