"""Tracks one Paxos read or write of a write-once register: the next request, and the result.

This module is pure. The caller supplies the random part of each ballot.
"""

from dataclasses import dataclass, field

from coordination.consensus.core import proposer
from coordination.consensus.core.messages import (
    AcceptorRequest,
    AcceptRequest,
    PrepareRequest,
    ReadRequest,
)
from coordination.consensus.core.proposer import BallotAttempt, ProposerPhase, ReadStatus
from coordination.consensus.core.results import Chosen, RegisterResult, Unchosen, Unknown
from coordination.consensus.core.types import (
    OPENING_BALLOT,
    ROUND_MAX,
    AcceptedReply,
    AcceptorReply,
    BallotNumber,
    PromiseReply,
    ReadReply,
    Register,
    RejectedReply,
)


@dataclass(slots=True, kw_only=True)
class RegisterProposal:
    """The Paxos proposer's state for one write-once register during one read or write call.

    It picks each round's request (read, prepare or accept) and processes the acceptors' replies,
    until `result` is set.
    """

    register: Register
    proposed_value: str | None
    """The value that the caller proposes, or None for a read."""
    reads_first: bool = False
    """Whether the next round only reads the acceptors, without a Paxos prepare."""
    read_only: bool = False
    """Whether to stop after reading the acceptors, and never start a Paxos prepare."""
    result: RegisterResult | None = None
    """The result for the caller, or None while it is not known."""
    advanced: bool = False
    """Whether the replies so far have completed this round's Paxos phase (read, prepare or accept).

    If so, the round's remaining replies for this register are ignored.
    """
    attempt: BallotAttempt | None = None
    offered: bool = False
    """Whether this call has asked any acceptor to accept `proposed_value`.

    If so, that value may still become the register's value, even if this call fails.
    """
    _use_opening: bool = field(init=False)
    _highest: BallotNumber = OPENING_BALLOT
    _reads: list[ReadReply] = field(default_factory=list)

    def __post_init__(self) -> None:
        """Decide whether the first Paxos attempt can skip the prepare phase.

        It can only if the proposed value equals `register.opening`, the one value that may be
        written in a single round trip.
        """
        self._use_opening = (
            self.proposed_value is not None and self.proposed_value == self.register.opening
        )

    def next_request(self, *, acceptors: int, nonce: str) -> AcceptorRequest | None:
        """Return the next Paxos request (read, prepare or accept) to send to the acceptors.

        Return None if the ballot numbers are exhausted.
        """
        self.advanced = False
        if self.reads_first:
            self._reads = []
            return ReadRequest(self.register)
        if self.attempt is None or self.attempt.phase is not ProposerPhase.OFFERING:
            if self._highest.round >= ROUND_MAX:
                return None
            self.attempt = self._new_attempt(acceptors, nonce)
        attempt = self.attempt
        if attempt.phase is ProposerPhase.PREPARING:
            return PrepareRequest(self.register, attempt.ballot)
        assert attempt.value is not None
        self.offered |= attempt.value == self.proposed_value
        return AcceptRequest(self.register, attempt.ballot, attempt.value)

    def _new_attempt(self, acceptors: int, nonce: str) -> BallotAttempt:
        if self._use_opening:
            # Try ballot 0 only once. A retry would be rejected by the same promises.
            self._use_opening = False
            assert self.register.opening is not None
            return proposer.begin_opening(self.register.opening, acceptors=acceptors)
        ballot = BallotNumber(self._highest.round + 1, nonce)
        return proposer.begin(ballot, acceptors=acceptors, proposed_value=self.proposed_value)

    def handle_reply(self, alias: str, reply: AcceptorReply, *, acceptors: int) -> None:
        """Update the proposal with the reply of the acceptor `alias` to the last Paxos request."""
        if self.advanced:
            return
        if self.reads_first:
            assert isinstance(reply, ReadReply)
            self._reads.append(reply)
            self._evaluate_reads(acceptors)
            return
        assert self.attempt is not None
        assert isinstance(reply, PromiseReply | AcceptedReply | RejectedReply)
        before = self.attempt.phase
        self.attempt = proposer.step(self.attempt, alias, reply)
        self.advanced = self.attempt.phase is not before
        if self.attempt.phase is ProposerPhase.LEARNED:
            assert self.attempt.value is not None
            self.result = Chosen(self.attempt.value)
        elif self.attempt.phase is ProposerPhase.EMPTY:
            self.result = Unchosen()

    def _evaluate_reads(self, acceptors: int) -> None:
        status, value = proposer.evaluate_reads(self._reads, acceptors=acceptors)
        if status is ReadStatus.WAITING:
            return
        self.advanced, self.reads_first = True, False
        if status is ReadStatus.CHOSEN:
            assert value is not None
            self.result = Chosen(value)
        elif status is ReadStatus.EMPTY:
            self.result = Unchosen()
        elif self.read_only:
            self.result = Unknown(
                "an acceptor has accepted a value, and a peek does not check whether it was chosen"
            )

    @property
    def is_rejected(self) -> bool:
        """Whether an acceptor rejected this attempt because it had promised a higher ballot.

        A retry with an even higher ballot may succeed.
        """
        return self.attempt is not None and bool(self.attempt.rejected_by)

    @property
    def can_continue(self) -> bool:
        """Whether this proposal's next Paxos request can be sent at once, without a backoff."""
        if self.attempt is None:
            return self.advanced
        return self.advanced and self.attempt.phase is ProposerPhase.OFFERING

    def abandon_attempt(self) -> None:
        """Drop the current ballot, because it stalled or the quorum's membership changed.

        The next attempt uses a higher ballot.
        """
        if self.attempt is not None:
            self._highest = max(self._highest, self.attempt.highest)
            self.attempt = None

    def fail(self, reason: str) -> None:
        """Record that the result could not be determined before the deadline."""
        self.result = Unknown(reason, offered=self.offered)
