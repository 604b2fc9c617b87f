"""The simulated coordinator of a distributed transaction, a model of `transactions/execution`.

It records votes, decides the outcome and finishes the branches. Any simulated process can run these
steps.
"""

from collections.abc import Generator, Sequence
from typing import Any

from coordination.transactions.core.engine import Decide, SendPhase, StartContinuation
from coordination.transactions.core.state_machines import LocalState
from coordination.transactions.core.types import ActualOutcome, Form, Mode, Outcome, Phase
from coordination.transactions.simulator.engine.branch import BranchLocked, SimulatedBranch
from coordination.transactions.simulator.engine.branch_executor import (
    BranchExecutor,
    ClaimedBranch,
    Steps,
)
from coordination.transactions.simulator.engine.broker import CONTINUATION, SimulatedBroker
from coordination.transactions.simulator.engine.coordinator_database import (
    CoordinatorDatabase,
    RowSnapshot,
)
from coordination.transactions.simulator.engine.rules import EngineRules
from coordination.transactions.simulator.engine.transition_cache import (
    BALLOTS,
    NO,
    NO_ABORTED,
    YES,
    VoteBatch,
)
from coordination.transactions.simulator.processes import (
    ConnectionBroken,
    SimulatedProcess,
    StatementRequest,
)
from coordination.transactions.simulator.scheduler import Simulation

CALLER = ("caller",)
PEER = "p"
"""The name of the simulated service that belongs to another project.

Its workers can reach the databases of their own branches, but not the coordinator's database.
"""
WORKERS = {
    (phase, node): (f"{phase} {node}1", f"{phase} {node}2")
    for phase in Phase
    for node in ("a", "b", PEER)
}
"""The names of the two simulated workers for each phase and service.

With two workers, one can stall on a message while the other handles a duplicate of it.
"""
Decision = tuple[Outcome | None, bool] | None
"""The result of recording votes or proposing an outcome: (outcome, whether this decided it).

The outcome is None while the transaction is undecided. The whole value is None if the transaction's
rows do not exist.
"""
Brief = tuple[Outcome | None, int]
"""The transaction's outcome and the time until its deadline, as of when a message was sent."""
Message = tuple[Phase, tuple[int, ...], Brief | None]
"""A simulated message to a worker: the phase to run and the numbers of the branches.

Workers read everything else from the coordinator's database. Another project's workers cannot, so
their messages also carry the outcome and the time until the deadline.
"""


class SimulatedCoordinator:
    """The simulated coordinator's logic for one transaction.

    `nodes` lists the service that runs each branch, in branch order.
    """

    finishes_on_late_prepare = True
    """Whether a prepare request that arrives after the outcome is decided finishes the branch.

    If True, the worker commits or rolls back the branch. If False, it ignores the request.
    """

    def __init__(
        self,
        sim: Simulation,
        rules: EngineRules,
        rows: CoordinatorDatabase,
        broker: SimulatedBroker,
        branches: Sequence[SimulatedBranch],
        nodes: Sequence[str],
        *,
        bundled: bool,
    ) -> None:
        self.sim, self.rules, self.rows, self.broker = sim, rules, rows, broker
        self.branches, self.nodes, self.bundled = branches, nodes, bundled
        self.executor = BranchExecutor(sim, rules, rows)

    # The outcome register

    def execute(self, name: str, operation: Any, *args: Any) -> Steps:
        """Run a statement in the coordinator's database, and retry once if the reply is lost.

        Raises ConnectionBroken.
        """
        try:
            return (yield (self.rows.server, name, operation, args))
        except ConnectionBroken:
            return (yield (self.rows.server, name, operation, args))

    def decide(self, process: SimulatedProcess, outcome: Outcome) -> Steps:
        """Try to record `outcome` (commit or abort), and return the decision that is stored.

        If this call made the decision, notify the simulated process that began the transaction.
        """
        decision = yield from self.execute("tx.decide", self.rows.decide, outcome)
        self._notify_caller(
            process, decision if self.rules.reports_register_outcome else (outcome, True)
        )
        if not self.rules.finishes_by_register:
            yield from self.finish_branches([branch.seq for branch in self.branches], outcome)
        return decision

    def cast(self, process: SimulatedProcess, cast: VoteBatch) -> Steps:
        """Record branches' votes in the simulated coordinator's database, and return the decision.

        If these votes decided the outcome, notify the simulated process that began the transaction.
        """
        if not self.rules.reports_after_vote and all(
            b.local is LocalState.PREPARED for b in self.branches
        ):
            self._notify_caller(process, (Outcome.COMMITTED, True))
        decision = yield from self.execute("branch.vote", self.rows.vote, cast)
        self._notify_caller(process, decision)
        return decision

    def _notify_caller(self, process: SimulatedProcess, decision: Decision) -> None:
        if decision is not None and decision[1]:
            self.sim.send(process.name, CALLER, decision[0], f"outcome: {decision[0]}")

    # Advancing the transaction

    def advance(
        self, process: SimulatedProcess, *, skip: Sequence[int] = (), here: str = ""
    ) -> Steps:
        """Ask the transaction engine what to do next, and do it: decide, or send messages.

        Database (XA) branches that belong to the service named `here` get no finish message. This
        process commits or rolls them back directly.
        """
        view: RowSnapshot | None = yield from self.execute("tx.snapshot", self.rows.snapshot)
        if view is None:
            return
        outcome = view.facts.outcome
        to_finish: list[int] = []
        to_send: list[tuple[Phase, int]] = []
        for effect in view.effects:
            if isinstance(effect, Decide):
                decision = yield from self.decide(process, effect.outcome)
                if decision is not None and decision[0] is not None:
                    yield from self.advance(process, skip=skip, here=here)
                return
            if isinstance(effect, StartContinuation):
                yield from self._continue()
            elif isinstance(effect, SendPhase) and effect.seq not in skip:
                branch = self.branches[effect.seq - 1]
                is_local = here == self.nodes[effect.seq - 1] and branch.kind.mode is Mode.XA
                if effect.phase is Phase.FINISH and is_local:
                    to_finish.append(effect.seq)
                else:
                    to_send.append((effect.phase, effect.seq))
        self._send(process, to_send, (outcome, view.left_us))
        if to_finish and outcome is not None:
            yield from self.finish_branches(to_finish, outcome)

    def _continue(self) -> Steps:
        """Send the transaction's `then=` task to the broker, and afterwards mark the task as sent.

        In this order, a crash between the two steps causes a duplicate instead of a lost task.
        """
        if not self.rules.starts_before_record:
            yield from self.execute("tx.continued", self.rows.continued)
        try:
            yield (self.broker.server, "then.start", self.broker.start, (CONTINUATION,))
        except ConnectionBroken:
            return
        if self.rules.starts_before_record:
            yield from self.execute("tx.continued", self.rows.continued)

    def send_first(self, process: SimulatedProcess, seqs: Sequence[int], deadline_us: int) -> None:
        """Send prepare messages for the branches that the caller does not run itself."""
        self._send(process, [(Phase.PREPARE, seq) for seq in seqs], (None, deadline_us))

    def _send(
        self, process: SimulatedProcess, requests: Sequence[tuple[Phase, int]], brief: Brief
    ) -> None:
        bundles: dict[tuple[Phase, str, int], list[int]] = {}
        for phase, seq in requests:
            key = (phase, self.nodes[seq - 1], 0 if self.bundled else seq)
            bundles.setdefault(key, []).append(seq)
        for (phase, node, _), seqs in bundles.items():
            message: Message = (phase, tuple(seqs), brief if node == PEER else None)
            label = f"{phase} {'+'.join(map(str, seqs))}" if self.sim.tracing else ""
            self.sim.send(process.name, WORKERS[phase, node], message, label)

    # Voting

    def vote(self, process: SimulatedProcess, works: Sequence[ClaimedBranch]) -> Steps:
        """Run the branches, record their votes, and return the votes and the decision.

        Retries once after a broken connection. Raises BranchLocked or ConnectionBroken, after
        recording the votes so far.
        """
        try:
            return (yield from self._vote(process, works))
        except ConnectionBroken:
            return (yield from self._vote(process, works))

    def _vote(self, process: SimulatedProcess, works: Sequence[ClaimedBranch]) -> Steps:
        ballots: list[tuple[int, str]] = []
        decision: Decision = None
        try:
            for work in sorted(works, key=lambda work: work.branch.kind.form is Form.LAST):
                if work.branch.kind.form is Form.LAST:
                    ballot = yield from self.executor.run_last_agent(work, tuple(ballots))
                    if not isinstance(ballot, str):
                        self._notify_caller(process, ballot)
                        return ballots, ballot
                else:
                    ballot = yield from self.executor.run(work)
                ballots.append((work.branch.seq, ballot))
                if ballot in (NO, NO_ABORTED):
                    break
        except (BranchLocked, ConnectionBroken) as error:
            if isinstance(error, BranchLocked) and self.rules.locked_branch_is_no:
                ballots.append((work.branch.seq, NO_ABORTED))
            if ballots:
                yield from self.cast(process, tuple(ballots))
            raise
        if ballots[-1][1] in (NO, NO_ABORTED):
            voted = {seq for seq, _ in ballots}
            ballots += [
                (work.branch.seq, self._skipped_ballot(work))
                for work in works
                if work.branch.seq not in voted
            ]
        decision = yield from self.cast(process, tuple(ballots))
        return ballots, decision

    def _skipped_ballot(self, work: ClaimedBranch) -> str:
        """Return the no vote of a branch that was skipped because another branch voted no.

        The vote also reports the branch as aborted, unless an earlier attempt may have left work
        that needs a rollback.
        """
        if work.branch.kind.mode is not Mode.XA and self.rules.cancels_skipped_branches:
            return NO
        return NO_ABORTED if work.attempt == 1 else NO

    def after_votes(
        self,
        process: SimulatedProcess,
        ballots: Sequence[tuple[int, str]],
        decision: Decision,
        here: str,
    ) -> Steps:
        """After this process has voted, finish the branches if the transaction is now decided.

        This process commits or rolls back the branches that it ran (`ballots`). If its votes made
        the decision, it also tells the other branches to finish.
        """
        unfinished = [seq for seq, ballot in ballots if BALLOTS[ballot][1] is None]
        if self.rules.finishes_on_own_vote and ballots and ballots[0][1] == YES:
            yield from self.finish_branch(self.branches[ballots[0][0] - 1], Outcome.COMMITTED)
        if self.rules.records_on_own_vote and ballots and ballots[0][1] == YES:
            yield from self._record_results(((ballots[0][0], ActualOutcome.COMMITTED),))
        if decision is None or decision[0] is None:
            return
        if decision[1]:
            yield from self.advance(process, skip=unfinished, here=here)
        if unfinished:
            yield from self.finish_branches(unfinished, decision[0])

    # Entry points for the caller and the workers

    def run_inline(self, process: SimulatedProcess, works: Sequence[ClaimedBranch]) -> Steps:
        """Run branches in the caller's own process and return the decision.

        Raises BranchLocked or ConnectionBroken.
        """
        ballots, decision = yield from self.vote(process, works)
        if not self.rules.begins_before_prepare:
            yield from self.execute("tx.begin", self.rows.begin, works[0].left_us)
        yield from self.after_votes(process, ballots, decision, "")
        return decision

    def prepare_here(
        self, process: SimulatedProcess, works: Sequence[ClaimedBranch], node: str
    ) -> Steps:
        """Simulate a worker of `node` handling a prepare message.

        The worker runs the branches and records their votes. If that decides the transaction, it
        starts finishing the branches. It gives up if another attempt holds a branch's lock.
        """
        try:
            ballots, decision = yield from self.vote(process, works)
        except BranchLocked:
            return
        yield from self.after_votes(process, ballots, decision, node)

    def finish_here(
        self, process: SimulatedProcess, seqs: Sequence[int], outcome: Outcome, node: str
    ) -> Steps:
        """Commit or roll back the branches numbered `seqs`, in a worker of the service `node`."""
        del process, node
        yield from self.finish_branches(seqs, outcome)

    def precommit_here(
        self, process: SimulatedProcess, phase: Phase, seqs: Sequence[int], node: str
    ) -> Steps:
        """Handle a message that arrives after the votes but before the outcome is decided.

        This does nothing in two-phase commit, which has no pre-commit phase and ignores a finish
        message that precedes the decision.
        """
        del process, phase, seqs, node
        yield from ()

    # Finishing branches

    def finish_branches(self, seqs: Sequence[int], outcome: Outcome) -> Steps:
        """Commit or roll back the branches numbered `seqs`, and record their results.

        Schedule a retry for each branch that is locked or whose connection breaks.
        """
        if not self.rules.finishes_before_ack:
            expected = ActualOutcome(outcome.value)
            yield from self._record_results(tuple([(seq, expected) for seq in seqs]))
        results: list[tuple[int, ActualOutcome]] = []
        delayed: list[int] = []
        for seq in seqs:
            try:
                results.append(
                    (seq, (yield from self.finish_branch(self.branches[seq - 1], outcome)))
                )
            except BranchLocked, ConnectionBroken:
                delayed.append(seq)
        if delayed:
            wait_us = self.sim.rng.below(1 << 40)
            yield from self.execute("branch.delayed", self.rows.delay, tuple(delayed), wait_us)
        if results:
            yield from self._record_results(tuple(results))
        if self.rules.sends_task_after_ack:
            for seq, actual in results:
                if (
                    self.branches[seq - 1].has_after_commit_task
                    and actual is ActualOutcome.COMMITTED
                ):
                    yield (self.broker.server, "after.start", self.broker.start, (seq,))

    def _record_results(self, results: tuple[tuple[int, ActualOutcome], ...]) -> Steps:
        # Not retried. Until the result is recorded, the sweeper finishes the branch again.
        yield (self.rows.server, "branch.ack", self.rows.finish, (results,))

    def finish_branch(
        self, branch: SimulatedBranch, outcome: Outcome
    ) -> Generator[StatementRequest | int, Any, ActualOutcome]:
        """Commit or roll back a branch, and send its after-commit task if it committed.

        Raises BranchLocked or ConnectionBroken.
        """
        if branch.has_after_commit_task and self.rules.sends_task_before_commit:
            yield (self.broker.server, "after.start", self.broker.start, (branch.seq,))
        actual = yield from self.finish_locally(branch, outcome)
        if (
            branch.has_after_commit_task
            and actual is ActualOutcome.COMMITTED
            and not self.rules.sends_task_after_ack
        ):
            yield (self.broker.server, "after.start", self.broker.start, (branch.seq,))
        return actual

    def finish_without_rows(self, branch: SimulatedBranch) -> Steps:
        """Finish a branch that was left prepared, while the coordinator's database is unreachable.

        Only Paxos commit can do this, because it stores the votes outside that database. The base
        class does nothing.
        """
        del branch
        yield from ()

    def finish_locally(
        self, branch: SimulatedBranch, outcome: Outcome
    ) -> Generator[StatementRequest | int, Any, ActualOutcome]:
        """Commit or roll back a branch in its own database, and return how it finished.

        The result is not recorded in the coordinator's database. Raises BranchLocked or
        ConnectionBroken.
        """
        actual = yield (branch.server, "branch.finish", branch.finish, (outcome,))
        if actual is None:
            actual = yield (branch.server, "branch.tombstone", branch.tombstone_after_rollback, ())
        assert isinstance(actual, ActualOutcome)
        return actual
