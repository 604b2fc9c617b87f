"""Compute what must happen next to one transaction, from a snapshot of its rows and without I/O.

`step` returns the actions that are due, and `execution.action_runner` carries them out. If an
action is lost, the next call of `step` returns it again. Vote handling, the sweeper, operator
actions and the model checker all use this same function.
"""

from dataclasses import dataclass

from coordination.transactions.core.protocols import paxos, saga, three_phase, two_phase
from coordination.transactions.core.types import Outcome, Phase, Protocol, TransactionSnapshot

PROTOCOLS = {
    Protocol.TWO_PHASE: two_phase,
    Protocol.THREE_PHASE: three_phase,
    Protocol.PAXOS: paxos,
    Protocol.SAGA: saga,
    Protocol.LAST_RESOURCE: saga,
}


@dataclass(frozen=True, slots=True)
class Decide:
    """An engine action: try to store `outcome` (commit or abort) as the transaction's outcome.

    The outcome's register can be written only once, so an outcome that is already stored wins.
    """

    outcome: Outcome
    reason: str


@dataclass(frozen=True, slots=True)
class SendPhase:
    """An engine action: ask branch number `seq` to prepare, pre-commit or finish (`phase`).

    The request is safe to repeat at any time.
    """

    phase: Phase
    seq: int


@dataclass(frozen=True, slots=True)
class StartContinuation:
    """Send the Celery signature that the caller passed as `then=`, to run after the decision."""


EngineEffect = Decide | SendPhase | StartContinuation


def step(snapshot: TransactionSnapshot) -> tuple[EngineEffect, ...]:
    """Return the actions that are due next, such as deciding the outcome or sending requests.

    Return an empty tuple if nothing is due.
    """
    if snapshot.ended:
        return ()
    if snapshot.outcome is not None:
        return _finish(snapshot)
    protocol = PROTOCOLS[snapshot.protocol]
    decision = protocol.decision(snapshot)
    if decision is not None:
        return (Decide(*decision),)
    # Only its caller can prepare a block. After the deadline, a worker reads whether it committed.
    wanted = [
        (Phase.PREPARE, branch)
        for branch in protocol.to_prepare(snapshot)
        if snapshot.expired or not branch.is_of_block
    ]
    if snapshot.protocol is Protocol.THREE_PHASE:
        wanted += [(Phase.PRECOMMIT, branch) for branch in three_phase.to_precommit(snapshot)]
    return tuple(SendPhase(phase, branch.seq) for phase, branch in wanted if branch.due)


def _finish(snapshot: TransactionSnapshot) -> tuple[EngineEffect, ...]:
    sends = tuple(
        SendPhase(Phase.FINISH, branch.seq)
        for branch in PROTOCOLS[snapshot.protocol].to_finish(snapshot)
        if branch.due
    )
    return (*sends, StartContinuation()) if snapshot.continue_due else sends
