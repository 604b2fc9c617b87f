"""Simulated write-once registers on three Paxos acceptors.

The simulation uses the production Paxos rules from `consensus.core`. It also takes the same steps
as the production proposer (`proposal_progress`), but contacts the acceptors one at a time.
"""

from collections.abc import Callable, Generator
from dataclasses import dataclass, field
from typing import Any

from coordination.consensus.core import acceptor, proposer
from coordination.consensus.core.acceptor import AcceptorState
from coordination.consensus.core.proposer import BallotAttempt, ProposerPhase
from coordination.consensus.core.types import (
    AcceptedReply,
    BallotNumber,
    PromiseReply,
    RejectedReply,
)
from coordination.transactions.simulator.events import EventKind
from coordination.transactions.simulator.processes import (
    ConnectionBroken,
    SimulatedServer,
    StatementRequest,
)
from coordination.transactions.simulator.scheduler import Simulation

ACCEPTORS = 3
ATTEMPTS = 4
"""How many Paxos ballots one read or write tries before it reports an unknown outcome."""
PAUSE_US = 20_000


@dataclass(slots=True)
class SimulatedAcceptor:
    """One simulated Paxos acceptor. It saves its state durably before it replies."""

    server: SimulatedServer
    accepted: Callable[[int, BallotNumber, str], None]
    states: dict[int, AcceptorState] = field(default_factory=dict)

    def prepare(self, key: int, ballot: BallotNumber) -> PromiseReply | RejectedReply:
        """Handle a Paxos prepare request (phase 1): promise to reject ballots lower than `ballot`.

        The request is rejected if the acceptor has already promised a higher ballot.
        """
        self.states[key], reply = acceptor.prepare(self.states.get(key, AcceptorState()), ballot)
        return reply

    def accept(self, key: int, ballot: BallotNumber, value: str) -> AcceptedReply | RejectedReply:
        """Handle a Paxos accept (phase 2): store `value` unless a higher ballot was promised."""
        before = self.states.get(key, AcceptorState())
        self.states[key], reply = acceptor.accept(before, ballot, value)
        if self.states[key].accepted != before.accepted:
            self.accepted(key, ballot, value)
        return reply


class SimulatedQuorum:
    """Three simulated Paxos acceptors that hold one write-once register for each branch's vote."""

    def __init__(self, sim: Simulation) -> None:
        self.sim = sim
        self.acceptors = [
            SimulatedAcceptor(SimulatedServer(f"acceptor {number}"), self._accepted)
            for number in range(1, ACCEPTORS + 1)
        ]
        for each in self.acceptors:
            sim.servers[each.server.name] = each.server
        self.chosen: dict[int, str] = {}
        self.violation: str | None = None
        self._acceptances: dict[tuple[int, BallotNumber], int] = {}
        self._ballots = 0

    def _accepted(self, key: int, ballot: BallotNumber, value: str) -> None:
        """Count that one Paxos acceptor has accepted `value` for register `key` in this ballot.

        Once a majority has, record the value as chosen. Record a violation if a different value was
        chosen before.
        """
        count = self._acceptances[key, ballot] = self._acceptances.get((key, ballot), 0) + 1
        if count < ACCEPTORS // 2 + 1:
            return
        self.sim.changed = True
        before = self.chosen.setdefault(key, value)
        if before != value:
            self.violation = f"register {key} changed from {before} to {value}"
        if self.sim.tracing:
            self.sim.record_event(EventKind.STATE, f"register {key}", value)

    def write(
        self, key: int, proposed_value: str | None, *, opening: str
    ) -> Generator[StatementRequest | int, Any, str | None]:
        """Run Paxos on the register `key`, and return the value that the register holds afterwards.

        Propose `proposed_value`, or only read if it is None; a read of an empty register returns
        None. `opening` is the register's fast-path value: a proposal of that value skips phase 1 of
        Paxos on its first try. Raises ConnectionBroken if no ballot succeeds.
        """
        highest = 0
        for number in range(ATTEMPTS):
            if proposed_value == opening and not number:
                attempt = proposer.begin_opening(opening, acceptors=ACCEPTORS)
            else:
                self._ballots += 1
                ballot = BallotNumber(highest + 1, f"{self._ballots:016d}")
                attempt = proposer.begin(ballot, acceptors=ACCEPTORS, proposed_value=proposed_value)
                attempt = yield from self._round(key, attempt)
            if attempt.phase is ProposerPhase.OFFERING:
                attempt = yield from self._round(key, attempt)
            if attempt.phase is ProposerPhase.LEARNED:
                return attempt.value
            if attempt.phase is ProposerPhase.EMPTY:
                return None
            highest = max(highest, attempt.highest.round)
            yield 1 + self.sim.rng.below(PAUSE_US)
        raise ConnectionBroken

    def _round(
        self, key: int, attempt: BallotAttempt
    ) -> Generator[StatementRequest | int, Any, BallotAttempt]:
        phase, first = attempt.phase, self.sim.rng.below(ACCEPTORS)
        for number in range(ACCEPTORS):
            each = self.acceptors[(first + number) % ACCEPTORS]
            try:
                if phase is ProposerPhase.PREPARING:
                    operation, args = each.prepare, (key, attempt.ballot)
                    reply = yield (each.server, "register.prepare", operation, args)
                else:
                    assert attempt.value is not None
                    offer = (key, attempt.ballot, attempt.value)
                    reply = yield (each.server, "register.accept", each.accept, offer)
            except ConnectionBroken:
                continue
            attempt = proposer.step(attempt, each.server.name, reply)
            if attempt.phase is not phase:
                break
        return attempt
