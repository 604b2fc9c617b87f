"""Bugs in Paxos commit."""

from typing import Any

from coordination.consensus.core.types import OPENING_BALLOT
from coordination.transactions.core.protocols import paxos
from coordination.transactions.core.types import Outcome
from coordination.transactions.simulator.engine.branch import BranchLocked, SimulatedBranch
from coordination.transactions.simulator.engine.branch_executor import Steps
from coordination.transactions.simulator.engine.coordinator import SimulatedCoordinator
from coordination.transactions.simulator.engine.quorum import ACCEPTORS, SimulatedQuorum
from coordination.transactions.simulator.engine.transition_cache import BALLOTS, VoteBatch
from coordination.transactions.simulator.processes import ConnectionBroken, SimulatedProcess
from coordination.transactions.simulator.protocols.paxos import (
    SHAPES,
    PaxosAdapter,
    PaxosCoordinator,
    PaxosWorld,
)
from tests.support.verification.mutants.mutant import Mutant, subclass

DIFFERS = (
    "the row says",
    "reported committed while",
    "reported aborted while",
    "is committed although",
)


class RowBeforeRegister(Mutant):
    """Votes are recorded as they were given, whatever their registers hold."""

    class _Coordinator(PaxosCoordinator):
        def cast(self, process: SimulatedProcess, cast: VoteBatch) -> Steps:
            for seq, kind in cast:
                vote = BALLOTS[kind][0].value
                yield from self.quorum.write(seq, vote, opening=paxos.YES)
            return (yield from SimulatedCoordinator.cast(self, process, cast))

    breaks = DIFFERS


class AbortWithoutTheRegisters(Mutant):
    """A coordinator writes an abort to the row without proposing no to the registers."""

    class _Coordinator(PaxosCoordinator):
        def decide(self, process: SimulatedProcess, outcome: Outcome) -> Steps:
            return (yield from SimulatedCoordinator.decide(self, process, outcome))

    breaks = DIFFERS


class BallotOfTheOpeningForANo(Mutant):
    """A no vote is proposed with ballot 0, which is reserved for the yes vote."""

    class _Quorum(SimulatedQuorum):
        def write(self, key: int, proposed: str | None, *, opening: str) -> Any:
            return super().write(key, proposed, opening=proposed or opening)

    breaks = ("register", *DIFFERS)


class BallotsReused(Mutant):
    """Two attempts have the same ballot."""

    class _Quorum(SimulatedQuorum):
        def write(self, key: int, proposed: str | None, *, opening: str) -> Any:
            self._ballots = 0
            return super().write(key, proposed, opening=opening)

    breaks = ("register", *DIFFERS)


class AcceptorForgets(Mutant):
    """An acceptor replies before its promise is on disk."""

    class _Quorum(SimulatedQuorum):
        def __init__(self, sim: Any) -> None:
            super().__init__(sim)
            for each in self.acceptors:
                each.server.on_crash = each.states.clear

    breaks = ("register", *DIFFERS)


class UnknownOutcomeAssumedChosen(Mutant):
    """After an unknown outcome, a proposer assumes that its own value was chosen."""

    class _Quorum(SimulatedQuorum):
        def write(self, key: int, proposed: str | None, *, opening: str) -> Any:
            try:
                return (yield from super().write(key, proposed, opening=opening))
            except ConnectionBroken:
                return proposed

    breaks = DIFFERS


class MissingVoteTakenForNo(Mutant):
    """While the coordinator's database is down, a missing vote is treated as a no."""

    class _Coordinator(PaxosCoordinator):
        def finish_without_rows(self, branch: SimulatedBranch) -> Steps:
            try:
                yield from self.finish_locally(branch, Outcome.ABORTED)
            except BranchLocked, ConnectionBroken:
                return

    breaks = ("voted yes without durable work", *DIFFERS)


class OneAcceptorIsEnough(Mutant):
    """The first acceptor that agrees decides."""

    class _Quorum(SimulatedQuorum):
        def write(self, key: int, proposed: str | None, *, opening: str) -> Any:
            value = opening if proposed == opening else proposed
            if value is None:
                return (yield from super().write(key, proposed, opening=opening))
            each = self.acceptors[self.sim.rng.below(ACCEPTORS)]
            yield (each.server, "register.accept", each.accept, (key, OPENING_BALLOT, value))
            return value

    breaks = DIFFERS


def _install(mutant: type[Mutant]) -> None:
    """Make the mutant's adapter use its coordinator and its quorum."""
    coordinator = mutant.__dict__.get("_Coordinator", PaxosCoordinator)
    quorum = mutant.__dict__.get("_Quorum")

    class _Mutated(coordinator):  # type: ignore[misc, valid-type]
        def __init__(self, sim: Any, *args: Any, **options: Any) -> None:
            SimulatedCoordinator.__init__(self, sim, *args, **options)
            self.quorum = (quorum or SimulatedQuorum)(sim)

    world = subclass(PaxosWorld, coordinator_class=_Mutated)
    mutant.adapter = subclass(PaxosAdapter, world_class=world)
    mutant.shapes = SHAPES


for _each in (
    RowBeforeRegister,
    AbortWithoutTheRegisters,
    BallotOfTheOpeningForANo,
    BallotsReused,
    AcceptorForgets,
    UnknownOutcomeAssumedChosen,
    MissingVoteTakenForNo,
    OneAcceptorIsEnough,
):
    _install(_each)
