"""Decides whether a block waits for a commit that is prepared in the database it reads next."""

from collections.abc import Collection
from enum import Enum, auto


class Seen(Enum):
    """Whether a block has seen another block's commit."""

    YES = auto()
    NO = auto()
    MAYBE = auto()


class RecoveryFinding(Enum):
    """What recovery has lately found out about that commit."""

    NOTHING = auto()
    UNDECIDED = auto()
    OBSTACLE = auto()
    """It cannot be finished now, as while one of its databases is down."""
    NO_CONNECTION = auto()


def has_seen(answers: Collection[Seen], *, decider: Seen | None, may_share_lock: bool) -> Seen:
    """Combine what the block's other databases show of a commit.

    Args:
        answers: whether each of them has committed its part.
        decider: the answer of the commit's decider, if it is among them.
        may_share_lock: the block may have got a lock of the commit's, which leaves no record.
    """
    if Seen.YES in answers:
        return Seen.YES
    if decider is Seen.NO:
        return Seen.NO
    return Seen.MAYBE if Seen.MAYBE in answers or may_share_lock else Seen.NO


def must_wait(seen: Seen, finding: RecoveryFinding) -> bool:
    """Return whether the block goes on waiting for the commit to be applied."""
    if seen is Seen.NO or finding in (RecoveryFinding.UNDECIDED, RecoveryFinding.OBSTACLE):
        return False
    return seen is Seen.YES or finding is RecoveryFinding.NOTHING
