"""The transaction logic that the simulator runs, with switches for injecting bugs.

The methods call the real transaction engine's `step` and the reference state machines. Each flag
stands for a design choice in `transactions/execution`, `recovery` or `branches`. A test overrides
one method or flag to check that the simulator detects the resulting bug.
"""

from coordination.transactions.core import engine, state_machines
from coordination.transactions.core.state_machines import LocalState, ModelTransaction
from coordination.transactions.core.types import (
    ActualOutcome,
    BranchBallot,
    BranchResult,
    Outcome,
    TransactionSnapshot,
    Vote,
)
from coordination.transactions.simulator.engine.transaction_shapes import BranchKind


class EngineRules:
    """The behaviour of the simulated transaction engine. The defaults are the correct behaviour.

    A test injects a bug by flipping a flag or overriding a method.
    """

    checks_witness_when_late = True
    """Whether a prepare request that arrives after the deadline checks the branch's state first.

    A branch that is already prepared or committed then still votes yes.
    """
    begins_before_prepare = True
    """Whether the coordinator stores the transaction's rows durably before any branch is
    prepared.
    """
    writes_tombstone = True
    """Whether an abort leaves a marker (a tombstone) that stops a late prepare request from running
    the branch.
    """
    tombstone_before_no = True
    """Whether a TCC or one-phase branch writes a tombstone before it votes no.

    The tombstone is a marker that stops a late prepare request from running the branch.
    """
    last_agent_is_atomic = True
    """Whether the last agent commits its work, its vote and the outcome together.

    The last agent is the branch that runs last, in the coordinator's database.
    """
    lost_vote_is_yes = False
    """If True, injects a bug: a prepare request whose reply was lost counts as a yes vote."""
    confirms_once = True
    """Whether a try-confirm-cancel (TCC) branch ignores a repeated confirm request."""
    cancels_skipped_branches = True
    """Whether a TCC branch is still cancelled if it was skipped because another branch voted no."""
    finishes_before_ack = True
    finishes_by_register = True
    """Whether branches commit or roll back according to the stored outcome, not the outcome that a
    process proposed.
    """
    finishes_on_own_vote = False
    """If True, injects a bug: a participant commits once it has voted yes, without waiting for the
    transaction's outcome.
    """
    flushes_decision = True
    gives_up_after = 10
    """The number of attempts to prepare a branch, after which the worker gives up.

    The branch then votes no, unless an earlier attempt already prepared or committed it.
    """
    checks_before_giving_up = True
    orphan_sweep = True
    orphans_need_outcome = True
    """Whether a sweeper that finds a prepared branch waits for the transaction's outcome.

    If False, the sweeper rolls back the branch of an undecided transaction, which is a bug.
    """
    peer_no_is_final = False
    """If True, injects a bug: when a branch in another project votes no, the vote also reports that
    branch as already rolled back.
    """
    prepares_before_vote = True
    records_on_own_vote = False
    """If True, injects a bug: a branch is recorded as committed as soon as it votes yes."""
    retries = True
    """Whether a branch's commit or rollback is retried after a failure."""
    sends_last_early = False
    sends_task_after_ack = False
    """If True, injects a bug: a branch's after-commit task is sent only after the branch's result
    has been recorded.
    """
    sends_task_before_commit = False
    """If True, injects a bug: a branch's after-commit task is sent before the commit."""
    starts_before_record = True
    """Whether the transaction's follow-up task is sent before it is recorded as sent.

    This order ensures that the task is sent at least once.
    """
    takes_branch_lock = True
    """Whether a lock prevents two attempts from running the same branch concurrently."""
    reports_after_vote = True
    reports_register_outcome = True
    """Whether the caller is told the transaction's stored outcome, not the outcome that was
    proposed.
    """
    locked_branch_is_no = False
    """If True, injects a bug: an attempt votes no when another attempt holds the branch's lock."""
    unknown_is_aborted = False
    """If True, injects a bug: a caller that times out assumes that the transaction aborted."""
    waits_for_register = True
    """Whether a prepared branch waits for the transaction's outcome, instead of presuming an abort
    after a timeout.
    """

    def step(self, snapshot: TransactionSnapshot) -> tuple[engine.EngineEffect, ...]:
        """Return the actions that the engine wants to take next for this transaction."""
        return engine.step(snapshot)

    def recorded_state(self, local: LocalState) -> LocalState:
        """Return a branch's state as a worker sees it when starting to run that branch.

        By default this is `local`, the branch's real state. A test can override this to inject a
        bug.
        """
        return local

    def prepare(self, kind: BranchKind, local: LocalState, body: Vote) -> tuple[LocalState, Vote]:
        """Return a branch's new state in its own database, and its vote, after a prepare request.

        `body` is the vote that the participant's code would give if it ran.
        """
        return state_machines.prepare(local, body, mode=kind.mode)

    def finish(
        self, kind: BranchKind, local: LocalState, outcome: Outcome
    ) -> tuple[LocalState, ActualOutcome]:
        """Return a branch's local state and result after a commit or rollback."""
        return state_machines.finish(local, outcome, mode=kind.mode, form=kind.form)

    def record_votes(
        self, row: ModelTransaction, ballots: tuple[BranchBallot, ...]
    ) -> ModelTransaction:
        """Return the transaction's row with these votes added, plus any outcome they decide."""
        return state_machines.record_votes(row, ballots)

    def decide(self, row: ModelTransaction, outcome: Outcome) -> ModelTransaction:
        """Return the transaction's row after an outcome is proposed."""
        return state_machines.decide(row, outcome)

    def record_results(
        self, row: ModelTransaction, results: tuple[BranchResult, ...]
    ) -> ModelTransaction:
        """Return the transaction's row after these branches have finished."""
        return state_machines.record_results(row, results)
