"""Chooses how a block commits."""

from enum import Enum, auto


class CommitKind(Enum):
    """The ways in which a block commits."""

    PLAIN = auto()
    """Django's own commit of the only written database."""
    SEQUENTIAL = auto()
    """One database after the other, for UNSAFE_SEQUENTIAL_COMMIT."""
    DECIDED = auto()
    """One of the written databases decides; see `deciding`."""
    COORDINATED = auto()
    """Each written database becomes a branch of a transaction in the coordinator's tables."""

    @property
    def is_shared(self) -> bool:
        """Return whether the commit is atomic across databases or participants."""
        return self in (CommitKind.DECIDED, CommitKind.COORDINATED)


def choose_commit(
    *, written: int, has_branches: bool, needs_sequence: bool, can_record: bool
) -> CommitKind:
    """Return the simplest commit that covers the block's work.

    Args:
        written: the number of written databases.
        has_branches: a participant, queue or counter was enlisted.
        needs_sequence: the databases cannot share a commit, and the project accepts that.
        can_record: each written database can store the record of a decided commit.
    """
    if has_branches:
        return CommitKind.COORDINATED
    if written <= 1:
        return CommitKind.PLAIN
    if needs_sequence:
        return CommitKind.SEQUENTIAL
    return CommitKind.DECIDED if can_record else CommitKind.COORDINATED
