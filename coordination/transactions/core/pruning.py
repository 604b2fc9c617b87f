"""The rules by which the expired records of a commit are deleted.

Once a database has moved by a dump, only a branch's own record proves that the branch is not
prepared in the original. The decision needs that proof, so it is always deleted first.
"""

from collections.abc import Collection
from enum import Enum, auto

from coordination.transactions.core import deciding
from coordination.transactions.core.deciding import BranchState
from coordination.transactions.core.types import Outcome


class DecisionState(Enum):
    """Where the decision of an expired record's commit is."""

    THIS_RECORD = auto()
    STORED = auto()
    GONE = auto()
    UNREADABLE = auto()


class PruneStep(Enum):
    """What the pruner does with an expired record."""

    KEEP = auto()
    DELETE = auto()
    DELETE_AFTER_DECISION = auto()
    """Delete the decision too, and first. No commit may ever use the decider again."""


def next_step(
    outcome: Outcome,
    *,
    decision: DecisionState,
    branches: Collection[BranchState],
    are_branches_read: bool,
) -> PruneStep:
    """Decide about an expired record."""
    match decision:
        case DecisionState.THIS_RECORD if deciding.may_prune(outcome, branches):
            return PruneStep.DELETE
        case DecisionState.STORED if deciding.may_prune(outcome, branches):
            return PruneStep.DELETE_AFTER_DECISION
        # The other branches' records may be pruned by now, so a copy without one is no obstacle.
        # A prepared branch is: the decider has then lost the decision, which this record proves.
        case DecisionState.GONE if are_branches_read and BranchState.PREPARED not in branches:
            return PruneStep.DELETE
    return PruneStep.KEEP
