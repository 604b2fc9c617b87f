"""The rules of a commit that one of its own databases decides.

1. Every written database inserts a record of the commit, and all but the decider prepare.
2. The decider commits. Its record is the decision, and its primary key makes that write-once.
3. The others commit in the order in which Django would, and the one with the messages last. The
   locks of the database that `atomic()` names therefore last until the others show their rows.

Any process can finish a prepared branch. It reads the decision, and writes an abort if there is
none and the caller's transaction in the decider has ended.
"""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from operator import attrgetter

from coordination.transactions.core.types import Outcome

DECIDER_SEQ = 1


@dataclass(frozen=True, slots=True, kw_only=True)
class CommitMember:
    """A written database."""

    alias: str
    identity: str
    """What tells this very database from a copy, or from another one under the same alias."""
    has_messages: bool = False
    stage: int = 0
    """Its place in Django's order of commits. 0 if no `atomic()` has named it."""

    @property
    def turn(self) -> tuple[bool, int]:
        """Return the key by which the members commit. Those with equal keys commit together."""
        return self.has_messages, self.stage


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
    members: Sequence[CommitMember], *, unable: Collection[str], reluctant: Collection[str] = ()
) -> list[CommitMember]:
    """Put the decider first, and the others in their turns.

    Args:
        members: the written databases.
        unable: the aliases that cannot prepare.
        reluctant: the aliases that would probably refuse to prepare this transaction.
    """

    def fitness(member: CommitMember) -> tuple[bool, bool, bool, int]:
        can_prepare = member.alias not in unable
        return can_prepare, member.has_messages, member.alias not in reluctant, member.stage

    decider = min(members, key=fitness)
    others = [member for member in members if member is not decider]
    return [decider, *sorted(others, key=attrgetter("turn"))]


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


def may_finish(
    outcome: Outcome,
    member: CommitMember,
    *,
    branches: Iterable[tuple[CommitMember, BranchState]],
    may_overtake: bool = False,
) -> bool:
    """Return whether it is the turn of `member` among the commit's `branches`.

    `may_overtake` says that a block needs the member's rows, and that the earlier databases are
    unreachable. No reader can miss their rows then, but a message would start without them.
    """
    if outcome is Outcome.ABORTED or (may_overtake and not member.has_messages):
        return True
    return are_finished([state for other, state in branches if other.turn < member.turn])


def may_prune(outcome: Outcome, branches: Collection[BranchState]) -> bool:
    """Return whether an expired decision may be deleted.

    An abort need not wait for a database that cannot be read: a branch there gets a new abort.
    """
    if outcome is Outcome.ABORTED:
        return BranchState.PREPARED not in branches
    return are_finished(branches)
