"""Simulated Paxos commit: each vote is stored in a write-once register on three acceptors.

The coordinator's database holds only a copy of the votes.
"""

from dataclasses import replace
from typing import Any

from coordination.transactions.core.protocols import paxos
from coordination.transactions.core.types import BranchBallot, Outcome, Protocol, Vote
from coordination.transactions.simulator.engine.branch import BranchLocked, SimulatedBranch
from coordination.transactions.simulator.engine.branch_executor import Steps
from coordination.transactions.simulator.engine.coordinator import SimulatedCoordinator
from coordination.transactions.simulator.engine.quorum import SimulatedQuorum
from coordination.transactions.simulator.engine.transaction_shapes import TransactionShape
from coordination.transactions.simulator.engine.transition_cache import (
    BALLOTS,
    RowFacts,
    TransitionCache,
    VoteBatch,
)
from coordination.transactions.simulator.engine.world import EngineWorld
from coordination.transactions.simulator.processes import ConnectionBroken, SimulatedProcess
from coordination.transactions.simulator.protocols.two_phase import TCC, XA, TwoPhaseAdapter
from coordination.transactions.simulator.scheduler import Simulation

SHAPES = (
    TransactionShape((XA, XA)),
    TransactionShape((XA, TCC)),
    TransactionShape((XA, XA, XA)),
    TransactionShape((TCC, TCC)),
)
KINDS = {ballot: kind for kind, ballot in BALLOTS.items()}
GIVE_UP_US = 15_000_000
"""How long a branch may stay prepared before the sweeper gives up on the transaction's missing
votes.

The sweeper then proposes a no vote for each of them to the Paxos quorum, which does not need the
coordinator's database.
"""


class PaxosCoordinator(SimulatedCoordinator):
    """Writes each vote to the Paxos quorum first, and then to the coordinator's database.

    This models `transactions/registers`.
    """

    def __init__(self, sim: Simulation, *args: Any, **options: Any) -> None:
        super().__init__(sim, *args, **options)
        self.quorum = SimulatedQuorum(sim)

    def cast(self, process: SimulatedProcess, cast: VoteBatch) -> Steps:
        """Propose the votes to the quorum, then copy the chosen votes to the transaction's row."""
        chosen: list[tuple[int, str]] = []
        for seq, kind in cast:
            vote, actual = BALLOTS[kind]
            value = yield from self.quorum.write(seq, vote.value, opening=paxos.YES)
            assert value is not None
            counted = paxos.reconcile(BranchBallot(seq=seq, vote=vote, actual=actual), value)
            chosen.append((seq, KINDS[counted.vote, counted.actual]))
        return (yield from super().cast(process, tuple(chosen)))

    def decide(self, process: SimulatedProcess, outcome: Outcome) -> Steps:
        """Try to abort the transaction by proposing a no vote for each branch that has not voted.

        If the Paxos quorum accepted a branch's own vote in the meantime, that vote wins. Like
        `concord_decide`, this never writes an abort to the row: a crash can undo the row's outcome
        just after it was read.
        """
        view = yield from self.execute("tx.snapshot", self.rows.snapshot)
        if view is None:
            return None
        if view.facts.outcome is not None:
            return view.facts.outcome, False
        if outcome is Outcome.COMMITTED:
            return (yield from super().decide(process, outcome))
        missing = [seq for seq, vote in enumerate(view.facts.votes, 1) if vote is None]
        chosen: list[tuple[int, str]] = []
        for seq in missing:
            value = yield from self.quorum.write(seq, paxos.NO, opening=paxos.YES)
            assert value is not None
            ballot = paxos.ballot_from_register(seq, value, "")
            chosen.append((seq, KINDS[ballot.vote, ballot.actual]))
        decision = yield from self.execute("branch.vote", self.rows.vote, tuple(chosen))
        self._notify_caller(process, decision)
        return decision

    def finish_without_rows(self, branch: SimulatedBranch) -> Steps:
        """Commit or roll back a branch left prepared, according to the votes in the Paxos quorum.

        The coordinator's database is not used. If the branch has been prepared for `GIVE_UP_US`,
        propose a no vote for every branch that has not voted, to force an outcome.
        """
        is_overdue = branch.is_left_prepared(GIVE_UP_US)
        chosen: list[str | None] = []
        try:
            for other in self.branches:
                proposed_value = paxos.NO if is_overdue else None
                chosen.append(
                    (yield from self.quorum.write(other.seq, proposed_value, opening=paxos.YES))
                )
            outcome = paxos.outcome(chosen)
            if outcome is not None:
                yield from self.finish_locally(branch, outcome)
        except BranchLocked, ConnectionBroken:
            return


class PaxosTransitionCache(TransitionCache):
    """Memoizes the transaction engine's state transitions for simulations of Paxos commit.

    In this protocol the Paxos quorum decides. The transaction's row holds only a copy of the votes.
    """

    is_register = False


class PaxosWorld(EngineWorld):
    """One simulated Paxos commit transaction, whose outcome follows from the quorum's votes."""

    coordinator_class = PaxosCoordinator

    @property
    def coordinator(self) -> PaxosCoordinator:
        """The transaction's coordinator."""
        coordinator = self.caller.coordinator
        assert isinstance(coordinator, PaxosCoordinator)
        return coordinator

    def find_violation(self) -> str | None:
        """Return the first invariant that is violated now, or None."""
        return self.coordinator.quorum.violation or super().find_violation()

    def outcome(self) -> Outcome | None:
        """Return the outcome that follows from the votes in the quorum, or None if undecided."""
        return paxos.outcome(self.external_state())

    def external_state(self) -> Any:
        """Return each branch's vote as chosen by the Paxos quorum, or None where no vote is chosen
        yet.
        """
        return tuple([self.coordinator.quorum.chosen.get(branch.seq) for branch in self.branches])

    def check_state(self, facts: RowFacts | None) -> str | None:
        """Return the first invariant that the simulated transaction violates, or None.

        This adds one invariant to those of the base class: the transaction's row may lag behind the
        Paxos quorum, but must never contradict it.
        """
        chosen = self.external_state()
        outcome = paxos.outcome(chosen)
        if facts is None:
            return super().check_state(None)
        if facts.outcome is not None and facts.outcome is not outcome:
            return f"the row says {facts.outcome}, but the registers say {outcome or 'nothing'}"
        votes = tuple([None if one is None else Vote(one) for one in chosen])
        return super().check_state(replace(facts, outcome=outcome, votes=votes))


class PaxosAdapter(TwoPhaseAdapter):
    """The simulator's adapter for Paxos commit (`paxos`)."""

    name = "paxos"
    protocol = Protocol.PAXOS
    cache_class = PaxosTransitionCache
    world_class = PaxosWorld
    default_shapes = SHAPES
