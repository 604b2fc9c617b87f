"""The Paxos acceptor rule for one register, as two pure functions.

The real acceptors are in `stores/`: a Lua script, an SQL function and, on ZooKeeper, this code.
Contract tests compare each of them with these functions, and the model checker explores them.
"""

from dataclasses import dataclass

from coordination.consensus.core.types import (
    AcceptedReply,
    AcceptedValue,
    BallotNumber,
    PromiseReply,
    RejectedReply,
)


@dataclass(frozen=True, slots=True)
class AcceptorState:
    """The state that an acceptor must store durably for one register."""

    promised: BallotNumber | None = None
    accepted: AcceptedValue | None = None


def prepare(
    state: AcceptorState, ballot: BallotNumber
) -> tuple[AcceptorState, PromiseReply | RejectedReply]:
    """Handle a Paxos prepare (phase 1), and return the acceptor's new state and its reply.

    The acceptor promises to accept no ballot lower than `ballot`, or rejects the request if it has
    already promised a higher ballot. Repeating a ballot returns the same promise.
    """
    if state.promised is not None and ballot < state.promised:
        return state, RejectedReply(ballot, state.promised)
    return AcceptorState(ballot, state.accepted), PromiseReply(ballot, state.accepted)


def accept(
    state: AcceptorState, ballot: BallotNumber, value: str
) -> tuple[AcceptorState, AcceptedReply | RejectedReply]:
    """Handle a Paxos accept (phase 2), and return the acceptor's new state and its reply.

    The acceptor accepts `value` unless it has promised a higher ballot. Accepting also counts as a
    promise to accept no ballot lower than `ballot`.
    """
    if state.promised is not None and ballot < state.promised:
        return state, RejectedReply(ballot, state.promised)
    return AcceptorState(ballot, AcceptedValue(ballot, value)), AcceptedReply(ballot)
