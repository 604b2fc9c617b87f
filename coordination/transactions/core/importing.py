"""The rules by which the records of a commit become a transaction in the coordinator's tables."""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum, auto

from coordination.transactions.core import deciding
from coordination.transactions.core.deciding import BranchState
from coordination.transactions.core.types import ActualOutcome, Heuristic, Outcome

OTHER_DATABASE_S = 30.0
"""The age at which a commit no longer waits for an alias to lead to the original database."""
RETENTION_SHARE = 0.99
"""The rest of the retention period allows for the differences between the servers' clocks."""


class ImportStep(Enum):
    """What the importer does with a commit."""

    IMPORT = auto()
    WAIT = auto()
    DOUBT = auto()
    """Wait, and withhold the verdict, because the commit may be torn."""
    DISCARD = auto()
    """Delete the records, and report a gap in the audit."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CommitState:
    """What a commit's databases show, read after one of its records was seen."""

    decision: Outcome | None
    members: Sequence[BranchState]
    """In the order of their `seq`, with the decider."""
    is_being_noted: bool = False
    """Whether a process is about to record that it has finished a branch."""

    @property
    def outcome(self) -> Outcome:
        """Return the decision. If that is lost, the record that was seen is a committed one."""
        return self.decision or Outcome.COMMITTED

    @property
    def actuals(self) -> list[ActualOutcome]:
        """Return how each member has finished, or is going to."""
        return [_actual(self.outcome, state) for state in self.members]

    @property
    def heuristic(self) -> Heuristic:
        """Summarize the members that went against the outcome. One member always agrees with it."""
        actuals = self.actuals
        if ActualOutcome.HEURISTIC_HAZARD in actuals:
            return Heuristic.HAZARD
        return Heuristic.MIXED if any(actual.heuristic for actual in actuals) else Heuristic.NONE


def may_be_pruned(*, age_s: float, retention_s: float) -> bool:
    """Return whether a commit is so old that a missing record proves nothing."""
    return age_s > retention_s * RETENTION_SHARE


def next_step(state: CommitState, *, age_s: float, retention_s: float) -> ImportStep:
    """Decide about a commit all of whose databases could be read."""
    if BranchState.PREPARED in state.members:
        return ImportStep.DOUBT if state.heuristic else ImportStep.WAIT
    if state.is_being_noted:
        return ImportStep.WAIT
    if ActualOutcome.HEURISTIC_COMMIT in state.actuals:
        return ImportStep.IMPORT  # no pruning explains that
    if may_be_pruned(age_s=age_s, retention_s=retention_s):
        if state.decision is None or deciding.may_prune(state.decision, state.members):
            return ImportStep.DISCARD
        return ImportStep.WAIT
    if state.heuristic is Heuristic.HAZARD and age_s < OTHER_DATABASE_S:
        return ImportStep.DOUBT
    return ImportStep.IMPORT


def _actual(outcome: Outcome, state: BranchState) -> ActualOutcome:
    match outcome, state:
        case Outcome.ABORTED, BranchState.COMMITTED:
            return ActualOutcome.HEURISTIC_COMMIT
        case Outcome.COMMITTED, BranchState.ABSENT:
            return ActualOutcome.HEURISTIC_ROLLBACK
        case Outcome.COMMITTED, BranchState.UNKNOWN:
            return ActualOutcome.HEURISTIC_HAZARD
    return ActualOutcome(outcome)
