"""The states of one database during a block, and every legal move between them."""

from enum import StrEnum, auto
from typing import Final


class DatabaseState(StrEnum):
    """How the real transaction relates to Django's `atomic()` levels."""

    UNUSED = auto()
    """The levels are open, and the transaction has not begun."""
    JOINED = auto()
    """The levels and the transaction are open."""
    SUSPENDED = auto()
    """Like JOINED, but the alias has another session, so that other work stays out."""
    ENDED = auto()
    """The transaction has ended, and the outermost level is hidden from Django."""
    REOPENED = auto()
    """The outermost level shows again, so that it can be left without any I/O."""
    RELEASED = auto()
    """The connection is Django's again."""


UNUSED: Final = DatabaseState.UNUSED
JOINED: Final = DatabaseState.JOINED
SUSPENDED: Final = DatabaseState.SUSPENDED
ENDED: Final = DatabaseState.ENDED
REOPENED: Final = DatabaseState.REOPENED
RELEASED: Final = DatabaseState.RELEASED

# Clean-up after an interruption releases a database in any state.
MOVES: Final = {
    UNUSED: {JOINED, ENDED, RELEASED},
    JOINED: {UNUSED, SUSPENDED, ENDED, RELEASED},  # UNUSED after a failure to begin
    SUSPENDED: {JOINED, RELEASED},
    ENDED: {REOPENED, RELEASED},
    REOPENED: {RELEASED},
    RELEASED: {RELEASED},
}


def move(old: DatabaseState, new: DatabaseState) -> DatabaseState:
    """Return `new`. Raises RuntimeError if the move is not in `MOVES`."""
    if new not in MOVES[old]:
        raise RuntimeError(f"A database of an atomic block cannot go from {old} to {new}.")
    return new
