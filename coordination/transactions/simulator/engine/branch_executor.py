"""Simulate running a participant's code and voting. This models `transactions/branches`."""

from collections.abc import Generator
from dataclasses import dataclass
from typing import Any

from coordination.transactions.core.state_machines import LocalState
from coordination.transactions.core.types import Form, Mode, Vote
from coordination.transactions.simulator.engine.branch import SimulatedBranch
from coordination.transactions.simulator.engine.coordinator_database import CoordinatorDatabase
from coordination.transactions.simulator.engine.rules import EngineRules
from coordination.transactions.simulator.engine.transition_cache import (
    NO,
    NO_ABORTED,
    YES,
    YES_COMMITTED,
    LastAgentRejected,
    VoteBatch,
)
from coordination.transactions.simulator.processes import ConnectionBroken, StatementRequest
from coordination.transactions.simulator.scheduler import Simulation

Steps = Generator[StatementRequest | int, Any, Any]

BODY_US = 3_000


@dataclass(slots=True)
class ClaimedBranch:
    """One attempt by a worker to run a transaction branch, with its number and remaining time."""

    branch: SimulatedBranch
    left_us: int
    """The time that remained until the deadline when the worker claimed the branch."""
    attempt: int
    claimed_at_us: int
    """When the worker began this attempt, on a monotonic clock."""

    @property
    def late(self) -> bool:
        """Whether the transaction's deadline had already passed when this attempt began."""
        return self.left_us <= 0


class BranchExecutor:
    """Simulates running each participant's code in that participant's database."""

    def __init__(self, sim: Simulation, rules: EngineRules, rows: CoordinatorDatabase) -> None:
        self.sim, self.rules, self.rows = sim, rules, rows

    def run(self, work: ClaimedBranch) -> Steps:
        """Simulate one attempt to run a transaction branch, and return the branch's vote.

        Raises BranchLocked if another attempt holds the branch's lock, or ConnectionBroken.
        """
        branch, form = work.branch, work.branch.kind.form
        if work.late:
            return (yield from self._vote_after_deadline(branch))
        if work.attempt > self.rules.gives_up_after:
            return (yield from self._vote_after_max_attempts(branch))
        local = yield (branch.server, "branch.enter", branch.enter, ())
        if local is not LocalState.IDLE:
            return NO_ABORTED if local is LocalState.TOMBSTONE else YES
        body = yield from self._body(work)
        if form is Form.ONE_PHASE:
            ballot = yield from self._make_durable(branch, "branch.commit", branch.commit, body)
        elif not self.rules.prepares_before_vote and body is Vote.YES:
            yield (branch.server, "branch.leave", branch.roll_back, ())
            return YES
        else:
            ballot = yield from self._make_durable(branch, "branch.prepare", branch.prepare, body)
        alone = branch.commits_alone or branch.kind.mode is not Mode.XA
        if ballot == NO_ABORTED and alone and self.rules.tombstone_before_no:
            return (yield from self._tombstone_after_no(branch))
        return ballot

    def _make_durable(
        self, branch: SimulatedBranch, name: str, operation: Any, body: Vote
    ) -> Steps:
        try:
            return (yield (branch.server, name, operation, (body,)))
        except ConnectionBroken:
            if self.rules.lost_vote_is_yes:
                return YES
            raise

    def run_last_agent(self, work: ClaimedBranch, others: VoteBatch) -> Steps:
        """Run the transaction's last branch, and decide the outcome in that branch's own commit.

        This "last agent" optimization works because the branch uses the coordinator's database. One
        commit writes its work, its vote, the votes in `others` and the outcome. Return the decision
        if that commit happened, and otherwise the branch's vote.
        """
        branch = work.branch
        if work.late:
            return (yield from self._vote_after_deadline(branch))
        local = yield (branch.server, "branch.enter", branch.enter, ())
        if local is not LocalState.IDLE:
            return NO_ABORTED if local is LocalState.TOMBSTONE else YES
        body = yield from self._body(work)
        try:
            return (yield (branch.server, "branch.commit", self._commit, (branch, body, others)))
        except LastAgentRejected:
            return NO_ABORTED

    def _commit(self, branch: SimulatedBranch, body: Vote, others: VoteBatch) -> object:
        branch.require_session()
        if body is not Vote.YES:
            return branch.prepare_in_session(body)
        ballot = YES if branch.has_after_commit_task else YES_COMMITTED
        if not self.rules.last_agent_is_atomic:
            return branch.commit_in_session(body)
        decision = self.rows.vote((*others, (branch.seq, ballot)))
        if decision is None or not (decision[1] or self.rules.sends_last_early):
            raise LastAgentRejected
        branch.commit_in_session(body)
        return decision

    def _body(self, work: ClaimedBranch) -> Generator[StatementRequest | int, Any, Vote]:
        """Simulate the participant's code for a random time, and return its vote.

        The vote is no if the code runs past the deadline.
        """
        yield 1 + self.sim.rng.below(BODY_US)
        if self.sim.now_us - work.claimed_at_us >= work.left_us:
            return Vote.NO
        branch = work.branch
        if (
            branch.body is Vote.YES
            and branch.no_vote_percent
            and self.sim.rng.percent(branch.no_vote_percent)
        ):
            return Vote.NO
        return branch.body

    def _vote_after_deadline(self, branch: SimulatedBranch) -> Steps:
        if not self.rules.checks_witness_when_late:
            return NO_ABORTED
        if branch.commits_alone:
            return (yield from self._vote_by_tombstone(branch))
        if branch.kind.mode is not Mode.XA:
            return NO
        prepared = yield (branch.server, "branch.inspect", branch.is_prepared, ())
        return YES if prepared else NO

    def _vote_after_max_attempts(self, branch: SimulatedBranch) -> Steps:
        if not self.rules.checks_before_giving_up:
            return NO_ABORTED
        if branch.kind.mode is not Mode.XA or branch.commits_alone:
            return (yield from self._vote_by_tombstone(branch))
        if (yield (branch.server, "branch.inspect", branch.is_prepared, ())):
            return YES
        return (yield from self._vote_by_tombstone(branch))

    def _vote_by_tombstone(self, branch: SimulatedBranch) -> Steps:
        """Return the branch's vote without running the participant's code.

        The vote is yes if an earlier attempt already ran the branch. Otherwise the branch is marked
        as aborted (a tombstone), so that it never runs, and the vote is no.
        """
        local = yield (branch.server, "branch.tombstone", branch.write_tombstone, ())
        return NO_ABORTED if local is LocalState.TOMBSTONE else YES

    def _tombstone_after_no(self, branch: SimulatedBranch) -> Steps:
        """Mark the branch as aborted after its no vote, so a duplicate message cannot run it
        later.
        """
        local = yield (branch.server, "branch.tombstone", branch.write_tombstone, ())
        if local is LocalState.TOMBSTONE:
            return NO_ABORTED
        # Another attempt did the work. Report a commit as yes; a reservation will be cancelled.
        return YES if branch.commits_alone else NO
