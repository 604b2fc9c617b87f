"""Simulated sagas: ordered steps that each commit immediately and are compensated on abort."""

from collections.abc import Collection, Sequence
from typing import Any

from coordination.transactions.core.engine import Decide, SendPhase, StartContinuation
from coordination.transactions.core.state_machines import LocalState, ModelBranch
from coordination.transactions.core.types import (
    ActualOutcome,
    BranchSnapshot,
    Form,
    Mode,
    Outcome,
    Phase,
    Protocol,
    Vote,
)
from coordination.transactions.simulator.engine.branch import BranchLocked, SimulatedBranch
from coordination.transactions.simulator.engine.branch_executor import ClaimedBranch, Steps
from coordination.transactions.simulator.engine.coordinator import SimulatedCoordinator
from coordination.transactions.simulator.engine.coordinator_database import RowSnapshot
from coordination.transactions.simulator.engine.transaction_shapes import (
    BranchKind,
    TransactionShape,
)
from coordination.transactions.simulator.engine.transition_cache import (
    YES,
    RowFacts,
    TransitionCache,
)
from coordination.transactions.simulator.engine.world import EngineWorld
from coordination.transactions.simulator.faults import FaultKind
from coordination.transactions.simulator.processes import ConnectionBroken, SimulatedProcess
from coordination.transactions.simulator.protocols.two_phase import TwoPhaseAdapter
from coordination.transactions.simulator.rng import SeededRandom

IN_FAVOUR = (Vote.YES, Vote.READ_ONLY)


def step(*after: int, form: Form = Form.PREPARE) -> BranchKind:
    """Return a saga step that runs after the steps with these sequence numbers."""
    return BranchKind(Mode.SAGA, form, after)


SHAPES = (
    TransactionShape((step(), step(1))),
    TransactionShape((step(), step(1), step(2))),
    TransactionShape((step(), step(), step(1, 2))),
    TransactionShape((step(), step(1), step(1))),
    TransactionShape((step(), step(1, form=Form.PIVOT), step(2, form=Form.FORWARD))),
    TransactionShape((step(), step(1, form=Form.PIVOT))),
    TransactionShape(
        (step(form=Form.PIVOT), step(1, form=Form.FORWARD), step(2, form=Form.FORWARD))
    ),
)


class SimulatedSagaStep(SimulatedBranch):
    """A simulated saga step. It commits at once, and a compensation undoes it on abort."""

    __slots__ = ("compensations",)

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        self.compensations = 0

    @property
    def commits_alone(self) -> bool:
        """Whether this step is the pivot: once it commits, the whole saga must commit.

        A pivot cannot be undone, so it may vote no only if its action has certainly not run.
        """
        return self.kind.form is Form.PIVOT

    def prepare_in_session(self, body: Vote) -> str:
        """Run the step's action and record that it ran, in one commit. Return the step's vote."""
        was = self.local
        ballot = super().prepare_in_session(Vote.YES if body is Vote.READ_ONLY else body)
        if ballot == YES and was is LocalState.IDLE:
            self._count(1)
        return ballot

    def act(self) -> ActualOutcome:
        """Run the action of a step that may start only after the saga's outcome is commit.

        Such a step follows the saga's point of no return (the pivot). It needs no separate commit,
        so the result is always COMMITTED. Raises ConnectionBroken.
        """
        if self.local is LocalState.IDLE:
            self.require_session()
            self._set_state(self.rules.finish(self.kind, LocalState.IDLE, Outcome.COMMITTED)[0])
            self._count(1)
        return ActualOutcome.COMMITTED

    def _finish(self, outcome: Outcome) -> ActualOutcome:
        undoes = self.local is LocalState.DONE and outcome is Outcome.ABORTED
        actual = super()._finish(outcome)
        if undoes and self.local is LocalState.TOMBSTONE:
            self.compensations += 1
            self._count(-1)
        return actual

    def _count(self, change: int) -> None:
        self.applied += change
        if self.applied not in (0, 1):
            self.violation = f"the step's work was applied {self.applied} times"
        self._set_state(self.local)
        self.state_code += 128 * min(self.compensations, 2)


class SagaCoordinator(SimulatedCoordinator):
    """Simulates the saga runner, which runs steps until none is left that this process can run."""

    finishes_on_late_prepare = False

    def run_inline(self, process: SimulatedProcess, works: Sequence[ClaimedBranch]) -> Steps:
        """Run, in order, the saga steps that execute in the caller's process, not on a worker."""
        local_seqs = {work.branch.seq for work in works}
        yield from self._run_until_blocked(process, local_seqs, set(), rescan=True)
        return (yield from self.execute("tx.outcome", self.rows.read_outcome)), False

    def send_first(self, process: SimulatedProcess, seqs: Sequence[int], deadline_us: int) -> None:
        """Send prepare messages for the steps that have no predecessor."""
        first = [seq for seq in seqs if not self.branches[seq - 1].kind.after]
        super().send_first(process, first, deadline_us)

    def prepare_here(
        self, process: SimulatedProcess, works: Sequence[ClaimedBranch], node: str
    ) -> Steps:
        """Run the saga steps named in a message, then the steps that were waiting for them."""
        changed, rescan = yield from self._run_actions(process, works)
        if changed or rescan:
            yield from self._run_until_blocked(
                process, self._steps_of(node), changed, rescan=rescan
            )

    def finish_here(
        self, process: SimulatedProcess, seqs: Sequence[int], outcome: Outcome, node: str
    ) -> Steps:
        """Finish the saga steps that a message names, and then the steps that were waiting for
        them.
        """
        changed = yield from self._finish_steps(seqs, outcome)
        if changed:
            yield from self._run_until_blocked(process, self._steps_of(node), changed, rescan=False)

    def _steps_of(self, node: str) -> set[int]:
        return {seq for seq, other in enumerate(self.nodes, 1) if other == node}

    def _run_until_blocked(
        self,
        process: SimulatedProcess,
        local_seqs: Collection[int],
        changed: set[int],
        *,
        rescan: bool,
    ) -> Steps:
        dispatched: set[SendPhase] = set()
        while changed or rescan:
            view: RowSnapshot | None = yield from self.execute("tx.snapshot", self.rows.snapshot)
            if view is None:
                return
            sends: list[SendPhase] = []
            decide: Decide | None = None
            for effect in view.effects:
                if isinstance(effect, Decide):
                    decide = effect
                elif isinstance(effect, StartContinuation):
                    yield from self._continue()
                elif effect not in dispatched and (rescan or self._is_affected(effect, changed)):
                    sends.append(effect)
            changed, rescan = set(), False
            if decide is not None:
                decision = yield from self.decide(process, decide.outcome)
                rescan = decision is not None and decision[0] is not None
                continue
            dispatched.update(sends)
            changed, rescan = yield from self._dispatch(process, local_seqs, sends, view)

    def _dispatch(
        self,
        process: SimulatedProcess,
        local_seqs: Collection[int],
        sends: Sequence[SendPhase],
        view: RowSnapshot,
    ) -> Steps:
        here = [send.seq for send in sends if send.seq in local_seqs]
        others = [(send.phase, send.seq) for send in sends if send.seq not in local_seqs]
        self._send(process, others, (view.facts.outcome, view.left_us))
        if not here:
            return set(), False
        claimed = yield from self.execute("branch.claim", self.rows.claim, tuple(here))
        facts, left_us, attempts = claimed
        if sends[0].phase is Phase.PREPARE:
            works = [
                ClaimedBranch(self.branches[seq - 1], left_us, attempts[seq], self.sim.now_us)
                for seq in here
                if facts.votes[seq - 1] is None and facts.outcome is None
            ]
            return (yield from self._run_actions(process, works))
        if facts.outcome is None:
            return set(), False
        unfinished = [seq for seq in here if facts.actuals[seq - 1] is None]
        return (yield from self._finish_steps(unfinished, facts.outcome)), False

    def _run_actions(self, process: SimulatedProcess, works: Sequence[ClaimedBranch]) -> Steps:
        if not works:
            return set(), False
        try:
            ballots, decision = yield from self.vote(process, works)
        except BranchLocked, ConnectionBroken:
            return set(), False
        decided = decision is not None and decision[1]
        return {seq for seq, _ in ballots}, decided

    def _finish_steps(self, seqs: Sequence[int], outcome: Outcome) -> Steps:
        if not seqs:
            return set()
        yield from self.finish_branches(seqs, outcome)
        return set(seqs)

    def _is_affected(self, send: SendPhase, changed: Collection[int]) -> bool:
        kinds = [branch.kind for branch in self.branches]
        if send.seq in changed or any(before in changed for before in kinds[send.seq - 1].after):
            return True
        return any(send.seq in kinds[other - 1].after for other in changed)

    def finish_locally(self, branch: SimulatedBranch, outcome: Outcome) -> Steps:
        """Finish one saga step in this process, according to the saga's outcome.

        A step that follows the saga's point of no return (the pivot) runs its action only now, if
        the saga committed. Raises BranchLocked or ConnectionBroken.
        """
        forward = branch.kind.form is Form.FORWARD and outcome is Outcome.COMMITTED
        if not forward:
            return (yield from super().finish_locally(branch, outcome))
        assert isinstance(branch, SimulatedSagaStep)
        yield (branch.server, "branch.enter", branch.enter, ())
        yield 1 + self.sim.rng.below(3_000)
        return (yield (branch.server, "branch.finish", branch.act, ()))


class SagaTransitionCache(TransitionCache):
    """The `TransitionCache` for sagas, in which every vote is flushed to disk.

    A step's vote must be durable because it allows later steps to start.
    """

    flushes_votes = True

    def branch_row(self, kind: BranchKind) -> ModelBranch:
        """Return a branch's row as it is when the transaction begins."""
        return ModelBranch(form=kind.form, mode=kind.mode, after=kind.after)

    def branch_state(self, seq: int, facts: RowFacts, *, due: bool) -> BranchSnapshot:
        """Return the `BranchSnapshot` of saga step `seq`, as input for the transaction engine."""
        kind = self.kinds[seq - 1]
        return BranchSnapshot(
            seq=seq,
            participant="",
            node="",
            using="",
            mode=kind.mode,
            form=kind.form,
            after=kind.after,
            vote=facts.votes[seq - 1],
            actual=facts.actuals[seq - 1],
            due=due,
        )


class SagaWorld(EngineWorld):
    """One simulated saga, with its databases and processes."""

    coordinator_class = SagaCoordinator
    branch_class = SimulatedSagaStep

    def _draw_work(self, rng: SeededRandom) -> None:
        super()._draw_work(rng)
        for branch in self.branches:
            branch.has_after_commit_task = False
            if branch.kind.form is Form.FORWARD:
                branch.body, branch.no_vote_percent = Vote.YES, 0

    def check_state(self, facts: RowFacts | None) -> str | None:
        """Describe the first invariant that the saga's current state violates, or return None."""
        return _saga_violation(
            facts, [b for b in self.branches if isinstance(b, SimulatedSagaStep)]
        )


def _saga_violation(facts: RowFacts | None, steps: Sequence[SimulatedSagaStep]) -> str | None:
    if facts is None:
        acted = [step for step in steps if step.local is not LocalState.IDLE]
        return (
            f"{acted[0].label} ran its action before the coordinator's rows are durable"
            if acted
            else None
        )
    voting = [facts.votes[s.seq - 1] for s in steps if s.kind.form is not Form.FORWARD]
    if facts.outcome is Outcome.COMMITTED and any(vote not in IN_FAVOUR for vote in voting):
        return "the saga committed without every vote"
    for each in steps:
        violation = (
            each.violation or _row_mismatch(each, facts) or _order_violation(each, facts, steps)
        )
        if violation is not None:
            return f"{each.label}: {violation}"
    return None


def _row_mismatch(each: SimulatedSagaStep, facts: RowFacts) -> str | None:
    """Describe how a step's real state contradicts the coordinator's record, or return None."""
    vote, actual = facts.votes[each.seq - 1], facts.actuals[each.seq - 1]
    done = each.local is LocalState.DONE
    if actual is not None and actual.heuristic:
        return f"the step finished as {actual} without manual intervention"
    if vote is Vote.YES and facts.outcome is not Outcome.ABORTED and not done:
        return "the step voted yes but has not run its action"
    if actual is ActualOutcome.COMMITTED and not done:
        return f"the step is recorded as committed, but is {each.local}"
    if actual is ActualOutcome.ABORTED and done:
        return "the step is recorded as aborted, but its action was not compensated"
    if each.compensations and facts.outcome is not Outcome.ABORTED:
        return "the step was compensated although the saga is not aborted"
    return None


def _order_violation(
    each: SimulatedSagaStep, facts: RowFacts, steps: Sequence[SimulatedSagaStep]
) -> str | None:
    """Return how a step ran or was compensated out of order, or None."""
    done, form = each.local is LocalState.DONE, each.kind.form
    before = [steps[seq - 1] for seq in each.kind.after]
    if form is Form.PIVOT and done and facts.outcome is Outcome.ABORTED:
        return "the saga aborted although its deciding step (the pivot) has run"
    # Check the databases instead of the rows, because a crash can lose a recorded result.
    undone = any(other.local is not LocalState.DONE for other in before)
    if form is Form.FORWARD and done and (facts.outcome is not Outcome.COMMITTED or undone):
        return "a step that follows the pivot ran too early"
    votes = [facts.votes[other.seq - 1] for other in before]
    if form is not Form.FORWARD and done and any(vote not in IN_FAVOUR for vote in votes):
        return "the step's action ran before its predecessors had voted"
    successors = [other for other in steps if each.seq in other.kind.after]
    if each.compensations and any(other.local is LocalState.DONE for other in successors):
        return "the step was compensated before its successors"
    return None


class SagaAdapter(TwoPhaseAdapter):
    """The simulator's adapter for sagas (`saga`)."""

    name = "saga"
    protocol = Protocol.SAGA
    cache_class = SagaTransitionCache
    world_class = SagaWorld
    default_shapes = SHAPES
    # No branch is prepared, so an operator has nothing to finish manually.
    impossible = frozenset({FaultKind.FOREIGN_ENDING})
