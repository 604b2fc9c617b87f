"""Simulates Concord's three-phase commit (`3pc`), whose outcome is a write-once value."""

from collections.abc import Collection, Sequence
from dataclasses import replace
from typing import Any

from coordination.transactions.core import state_machines
from coordination.transactions.core.engine import Decide, StartContinuation
from coordination.transactions.core.state_machines import ModelTransaction
from coordination.transactions.core.types import (
    BranchBallot,
    Mode,
    Outcome,
    Phase,
    Protocol,
    TransactionSnapshot,
)
from coordination.transactions.simulator.engine.branch import SimulatedBranch
from coordination.transactions.simulator.engine.branch_executor import Steps
from coordination.transactions.simulator.engine.coordinator import Decision, SimulatedCoordinator
from coordination.transactions.simulator.engine.coordinator_database import (
    CoordinatorDatabase,
    RowSnapshot,
)
from coordination.transactions.simulator.engine.rules import EngineRules
from coordination.transactions.simulator.engine.transaction_shapes import TransactionShape
from coordination.transactions.simulator.engine.transition_cache import BALLOTS, TransitionCache
from coordination.transactions.simulator.engine.world import EngineWorld
from coordination.transactions.simulator.processes import ConnectionBroken, SimulatedProcess
from coordination.transactions.simulator.protocols.two_phase import TCC, XA, TwoPhaseAdapter

SHAPES = (
    TransactionShape((XA, XA)),
    TransactionShape((XA, TCC)),
    TransactionShape((XA, XA, XA)),
    TransactionShape((TCC, TCC)),
)
PRECOMMIT_SHIFT = 16
"""The bit offset of the pre-commit flags in `due`, a bit mask passed to `TransitionCache.effects`.

Bit `PRECOMMIT_SHIFT + n` is set if branch `n` has pre-committed. The lower bits mark the branches
whose retry delay has passed.
"""


class ThreePhaseRules(EngineRules):
    """The rules of three-phase commit: yes votes alone do not commit the transaction.

    All branches must be pre-committed first, as in the SQL function `concord_vote`.
    """

    def record_votes(
        self, row: ModelTransaction, ballots: tuple[BranchBallot, ...]
    ) -> ModelTransaction:
        """Record the votes as two-phase commit does, but leave the outcome open if all are yes."""
        after = state_machines.record_votes(row, ballots)
        if row.outcome is None and after.outcome is Outcome.COMMITTED:
            return replace(after, outcome=None)
        return after


class ThreePhaseTransitionCache(TransitionCache):
    """Memoizes the transaction engine's state transitions for simulations of three-phase commit.

    Unlike the base class, it also tells the engine which branches have pre-committed.
    """

    def snapshot(
        self, row: int, *, expired: bool, continue_due: bool, due: int
    ) -> TransactionSnapshot:
        """Return the transaction's state for the engine, including which branches pre-committed."""
        snapshot = super().snapshot(row, expired=expired, continue_due=continue_due, due=due)
        branches = tuple(
            [
                replace(branch, precommitted=bool(due >> (PRECOMMIT_SHIFT + branch.seq) & 1))
                for branch in snapshot.branches
            ]
        )
        return replace(snapshot, branches=branches)


class ThreePhaseDatabase(CoordinatorDatabase):
    """A simulated coordinator's database that also records which branches have pre-committed.

    A crash of the database loses that record.
    """

    precommit_mask = 0

    def precommitted(self, seqs: tuple[int, ...]) -> Outcome | None:
        """Record that the branches `seqs` have pre-committed. Return the outcome, if decided."""
        if self.row >= 0 and self.outcome is None and not self.facts.pending:
            for seq in seqs:
                self.precommit_mask |= 1 << seq
            self._unflushed()
        return self.outcome

    def snapshot(self) -> RowSnapshot | None:
        """Return the transaction's state and the engine's next actions, or None if it has no
        rows.
        """
        view = super().snapshot()
        if view is None:
            return None
        due = sum(1 << seq for seq in range(1, len(self.cache.kinds) + 1) if self._due(seq))
        effects = self.cache.effects(
            self.row,
            expired=view.left_us <= 0,
            continue_due=self.continue_due,
            due=due | self.precommit_mask << PRECOMMIT_SHIFT,
        )
        return replace(view, effects=effects)

    def _due(self, seq: int) -> bool:
        return self._retry_at_us[seq] <= self.now_us

    def _lose_unflushed(self) -> None:
        super()._lose_unflushed()
        self.precommit_mask = 0


class ThreePhaseBranch(SimulatedBranch):
    """A simulated branch that can pre-commit: record in its database that all votes are yes."""

    __slots__ = ("is_precommitted",)

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        self.is_precommitted = False

    def precommit(self) -> None:
        """Mark this branch as pre-committed: it now knows that all branches voted yes."""
        self.is_precommitted = True


class ThreePhaseCoordinator(SimulatedCoordinator):
    """A coordinator that pre-commits every branch before it proposes the outcome."""

    rows: ThreePhaseDatabase

    def advance(
        self, process: SimulatedProcess, *, skip: Collection[int] = (), here: str = ""
    ) -> Steps:
        """Ask the transaction engine what to do next, and do it, including pre-commits."""
        view: RowSnapshot | None = yield from self.execute("tx.snapshot", self.rows.snapshot)
        if view is None:
            return
        outcome = view.facts.outcome
        to_finish: list[int] = []
        to_precommit: list[int] = []
        to_send: list[tuple[Phase, int]] = []
        for effect in view.effects:
            if isinstance(effect, Decide):
                decision = yield from self.decide(process, effect.outcome)
                if decision is not None and decision[0] is not None:
                    yield from self.advance(process, skip=skip, here=here)
                return
            if isinstance(effect, StartContinuation):
                yield from self._continue()
            elif effect.phase is Phase.PRECOMMIT and self._is_local(process, effect.seq):
                to_precommit.append(effect.seq)
            elif effect.phase is Phase.PRECOMMIT or effect.seq not in skip:
                is_local = here == self.nodes[effect.seq - 1]
                xa = self.branches[effect.seq - 1].kind.mode is Mode.XA
                if effect.phase is Phase.FINISH and is_local and xa:
                    to_finish.append(effect.seq)
                else:
                    to_send.append((effect.phase, effect.seq))
        self._send(process, to_send, (outcome, view.left_us))
        if to_finish and outcome is not None:
            yield from self.finish_branches(to_finish, outcome)
        if to_precommit and (yield from self._precommit(to_precommit)):
            yield from self.advance(process, skip=skip, here=here)

    def _is_local(self, process: SimulatedProcess, seq: int) -> bool:
        """Return whether the process belongs to the service (node) that runs the branch.

        Callers and sweepers belong to node "a".
        """
        node = process.name[-2] if process.name[-1].isdigit() and process.name[-2] in "ab" else "a"
        return self.nodes[seq - 1] == node

    def _precommit(self, seqs: Sequence[int]) -> Steps:
        precommitted: list[int] = []
        for seq in seqs:
            branch = self.branches[seq - 1]
            assert isinstance(branch, ThreePhaseBranch)
            try:
                yield (branch.server, "branch.precommit", branch.precommit, ())
            except ConnectionBroken:
                continue
            precommitted.append(seq)
        if not precommitted:
            return False
        yield from self.execute("tx.precommitted", self.rows.precommitted, tuple(precommitted))
        return True

    def precommit_here(
        self, process: SimulatedProcess, phase: Phase, seqs: Sequence[int], node: str
    ) -> Steps:
        """Pre-commit the branches `seqs` in this process, then run the transaction's next actions.

        To pre-commit, a branch records in its database that all votes were yes. Nothing happens
        unless `phase` is PRECOMMIT.
        """
        if phase is Phase.PRECOMMIT and (yield from self._precommit(seqs)):
            yield from self.advance(process, here=node)

    def after_votes(
        self,
        process: SimulatedProcess,
        ballots: Sequence[tuple[int, str]],
        decision: Decision,
        here: str,
    ) -> Steps:
        """Continue the transaction after this process has recorded its branches' votes.

        If the transaction is undecided, first run its next actions. Once all votes are yes, those
        actions pre-commit the branches. Then, if the outcome is decided, commit or roll back this
        process's own branches.
        """
        if decision is not None and decision[0] is None:
            own = [seq for seq, ballot in ballots if BALLOTS[ballot][1] is None]
            yield from self.advance(process, skip=own, here=here)
            decision = ((yield from self.execute("tx.outcome", self.rows.read_outcome)), False)
        yield from super().after_votes(process, ballots, decision, here)


class ThreePhaseWorld(EngineWorld):
    """One simulated three-phase commit transaction, with its databases and processes."""

    phases = tuple(Phase)

    coordinator_class = ThreePhaseCoordinator
    branch_class = ThreePhaseBranch
    database_class = ThreePhaseDatabase


class ThreePhaseAdapter(TwoPhaseAdapter):
    """The simulator's adapter for Concord's three-phase commit (`3pc`)."""

    name = "3pc"
    protocol = Protocol.THREE_PHASE
    cache_class = ThreePhaseTransitionCache
    world_class = ThreePhaseWorld
    default_rules = ThreePhaseRules
    default_shapes = SHAPES
