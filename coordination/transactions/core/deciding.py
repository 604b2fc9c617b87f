"""The rules of a commit that one of its own databases decides.

1. Every written database inserts a record of the commit, and all but the decider prepare.
2. The decider commits. Its record is the decision, and its primary key makes that write-once.
3. The others commit, the one with the messages last.

Any process can finish a prepared branch. It reads the decision, and writes an abort if there is
none and the caller's transaction in the decider has ended.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from enum import Enum, auto

from coordination.transactions.core.types import Outcome

DECIDER_SEQ = 1


@dataclass(frozen=True, slots=True, kw_only=True)
class CommitMember:
    """A written database."""

    alias: str
    identity: str
    """What tells this very database from a copy, or from another one under the same alias."""
    has_messages: bool = False


class RecoveryStep(Enum):
    """What a process does next about a prepared branch, after it has read the decider."""

    OBEY = auto()
    FLUSH = auto()
    WRITE_ABORT = auto()
    REFUSE = auto()


class BranchState(Enum):
    """What a member's database shows of a commit."""

    PREPARED = auto()
    COMMITTED = auto()
    ABSENT = auto()
    """Rolled back, never prepared, or lost."""
    UNKNOWN = auto()


_FINISHED = (BranchState.COMMITTED, BranchState.ABSENT)


def in_commit_order(
    members: Sequence[CommitMember], *, unable: Collection[str], coordinator: str
) -> list[CommitMember]:
    """Put the decider first and the messages last. `unable` has the aliases that cannot prepare."""

    def rank(member: CommitMember) -> tuple[bool, bool, bool]:
        return member.alias not in unable, member.has_messages, member.alias != coordinator

    return sorted(members, key=rank)


def may_decide_commit(*, unprepared: int, is_late: bool) -> bool:
    """Return whether the caller may send the decider's COMMIT."""
    return not unprepared and not is_late


def outcome_after_failure(*, may_have_sent_commit: bool) -> Outcome | None:
    """Return what a caller knows without reading the decider. Only it could have committed."""
    return None if may_have_sent_commit else Outcome.ABORTED


def next_recovery_step(
    stored: Outcome | None, *, is_durable: bool, is_named_database: bool
) -> RecoveryStep:
    """Decide from the record that the decider's alias shows.

    A record counts even in a restored copy. Its absence there proves nothing.
    """
    if stored is not None:
        return RecoveryStep.OBEY if is_durable else RecoveryStep.FLUSH
    return RecoveryStep.WRITE_ABORT if is_named_database else RecoveryStep.REFUSE


def branch_state(*, is_prepared: bool, has_record: bool, is_named_database: bool) -> BranchState:
    """Return a branch's state. The record must have been read after the prepared transactions."""
    if is_prepared:
        return BranchState.PREPARED
    if has_record:
        return BranchState.COMMITTED
    return BranchState.ABSENT if is_named_database else BranchState.UNKNOWN


def are_finished(states: Collection[BranchState]) -> bool:
    """Return whether none of these branches can still be prepared."""
    return all(state in _FINISHED for state in states)


def may_finish(outcome: Outcome, *, has_messages: bool, others: Collection[BranchState]) -> bool:
    """Return whether it is a branch's turn. A message must not start before the block's rows."""
    return outcome is Outcome.ABORTED or not has_messages or are_finished(others)


def may_prune(outcome: Outcome, branches: Collection[BranchState]) -> bool:
    """Return whether an expired decision may be deleted.

    An abort need not wait for a database that cannot be read: a branch there gets a new abort.
    """
    if outcome is Outcome.ABORTED:
        return BranchState.PREPARED not in branches
    return are_finished(branches)
