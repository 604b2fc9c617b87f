"""Bugs in what a participant does in its own database."""

from coordination.transactions.core import state_machines
from coordination.transactions.core.state_machines import LocalState
from coordination.transactions.core.types import ActualOutcome, Outcome, Vote
from coordination.transactions.simulator.engine.transaction_shapes import (
    BranchKind,
    TransactionShape,
)
from coordination.transactions.simulator.protocols.two_phase import TCC
from tests.support.verification.mutants.mutant import (
    DELAYS,
    NO_END,
    ONLY_ONE_PHASE,
    ONLY_TCC,
    ONLY_XA,
    Mutant,
)


class TimeoutInPreparedTakenForAbort(Mutant):
    """A prepared participant aborts after a timeout."""

    waits_for_register = False
    breaks = ("voted yes without durable work",)


class CommitsOnItsOwnVote(Mutant):
    """A participant commits after its own yes."""

    finishes_on_own_vote = True
    breaks = (
        "is committed although the outcome is open",
        "is committed although the outcome is ab",
    )


class NoTombstone(Mutant):
    """An abort leaves no tombstone, so a late message runs the work again."""

    writes_tombstone = False
    breaks = ("the participant ran although its branch was already marked as aborted",)


class TombstoneIgnored(Mutant):
    """A late reserve is accepted although the branch was cancelled."""

    shapes = ONLY_TCC
    breaks = ("the participant ran although its branch was already marked as aborted", NO_END)

    def recorded_state(self, local: LocalState) -> LocalState:
        return LocalState.IDLE if local is LocalState.TOMBSTONE else local

    def prepare(self, kind: BranchKind, local: LocalState, body: Vote) -> tuple[LocalState, Vote]:
        return state_machines.prepare(self.recorded_state(local), body)


class EmptyCancelSkipped(Mutant):
    """A cancel that overtakes its reserve leaves no tombstone, so the reservation leaks."""

    shapes = ONLY_TCC
    kinds = DELAYS
    breaks = (NO_END,)

    def finish(
        self, kind: BranchKind, local: LocalState, outcome: Outcome
    ) -> tuple[LocalState, ActualOutcome]:
        if (local, outcome) == (LocalState.IDLE, Outcome.ABORTED):
            return local, ActualOutcome.ABORTED
        return state_machines.finish(local, outcome)


class BodyRunsAgain(Mutant):
    """The participant's code runs again without checking whether its work already committed."""

    breaks = ("work was applied",)

    def recorded_state(self, local: LocalState) -> LocalState:
        return LocalState.IDLE if local is LocalState.COMMITTED else local

    def prepare(self, kind: BranchKind, local: LocalState, body: Vote) -> tuple[LocalState, Vote]:
        return state_machines.prepare(self.recorded_state(local), body)


class ConfirmWithoutBarrier(Mutant):
    """A repeated confirm is applied twice."""

    confirms_once = False
    shapes = ONLY_TCC
    breaks = ("work was applied twice",)


class TwoAttemptsAtOnce(Mutant):
    """Nothing keeps a second attempt out while the first one runs."""

    takes_branch_lock = False
    shapes = ONLY_ONE_PHASE
    breaks = ("work was applied twice",)


class ReserveNoWithoutBarrier(Mutant):
    """A no vote finishes a tcc branch that a duplicate can still reserve."""

    tombstone_before_no = False
    shapes = ONLY_TCC
    kinds = DELAYS
    breaks = (NO_END,)


class OnePhaseNoWithoutTombstone(ReserveNoWithoutBarrier):
    """A no vote finishes a one-phase branch that a duplicate can still commit."""

    shapes = ONLY_ONE_PHASE
    breaks = ("is committed although the outcome is aborted",)


class ReserveEndedUnrun(Mutant):
    """The caller finishes branches that it did not run, though a worker may have reserved them."""

    cancels_skipped_branches = False
    shapes = (TransactionShape((TCC, TCC), inline=True),)
    breaks = (NO_END,)


class MissingPreparedTakenForRollback(Mutant):
    """A retried commit that finds nothing prepared reports a rollback."""

    breaks = ("without manual intervention",)

    def finish(
        self, kind: BranchKind, local: LocalState, outcome: Outcome
    ) -> tuple[LocalState, ActualOutcome]:
        if (local, outcome) == (LocalState.COMMITTED, Outcome.COMMITTED):
            return local, ActualOutcome.HEURISTIC_ROLLBACK
        return state_machines.finish(local, outcome)


class MissingPreparedTakenForCommit(Mutant):
    """A manual rollback is reported as a commit."""

    shapes = ONLY_XA
    breaks = ("is not recorded",)

    def finish(
        self, kind: BranchKind, local: LocalState, outcome: Outcome
    ) -> tuple[LocalState, ActualOutcome]:
        if (local, outcome) == (LocalState.IDLE, Outcome.COMMITTED):
            return local, ActualOutcome.COMMITTED
        return state_machines.finish(local, outcome)


class ForeignCommitHidden(Mutant):
    """A manual commit against an abort is reported as aborted."""

    shapes = ONLY_XA
    breaks = ("is not recorded",)

    def finish(
        self, kind: BranchKind, local: LocalState, outcome: Outcome
    ) -> tuple[LocalState, ActualOutcome]:
        if (local, outcome) == (LocalState.COMMITTED, Outcome.ABORTED):
            return local, ActualOutcome.ABORTED
        return state_machines.finish(local, outcome)
