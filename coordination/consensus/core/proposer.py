"""The Paxos proposer for one register and one ballot, as pure functions.

A value is *chosen* once a majority of the acceptors has accepted it with the same ballot (Lamport,
"Paxos Made Simple", 2001). Ballot 0 skips phase 1 (Gray and Lamport, "Consensus on Transaction
Commit", 2006).
"""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, replace
from enum import StrEnum

from coordination.consensus.core.types import (
    OPENING_BALLOT,
    AcceptedReply,
    AcceptedValue,
    BallotNumber,
    PromiseReply,
    ReadReply,
    RejectedReply,
)


class ProposerPhase(StrEnum):
    """The phase of one Paxos attempt (`BallotAttempt`)."""

    PREPARING = "preparing"
    OFFERING = "offering"
    LEARNED = "learned"
    """A majority has accepted the attempt's `value`, so that value is final."""
    EMPTY = "empty"
    """This attempt only reads, and found that the register had no value when the attempt began."""
    PREEMPTED = "preempted"
    """Too many acceptors have promised a higher ballot for this attempt to succeed.

    The proposer must retry with a ballot above `BallotAttempt.highest`.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class BallotAttempt:
    """The state of one Paxos attempt to get a value accepted, using a single ballot number."""

    ballot: BallotNumber
    acceptors: int
    """The total number of acceptors, including those that do not respond."""
    proposed_value: str | None
    """The value to propose, or None if this attempt is a read.

    A read has no value of its own, but completes another proposer's interrupted write.
    """
    phase: ProposerPhase
    value: str | None = None
    """The value that the acceptors are being asked to accept, or that a majority has accepted."""
    promises: tuple[tuple[str, AcceptedValue | None], ...] = ()
    accepted_by: frozenset[str] = frozenset()
    rejected_by: frozenset[str] = frozenset()
    highest: BallotNumber = OPENING_BALLOT
    """The highest ballot that any reply has mentioned."""

    @property
    def majority(self) -> int:
        """The number of Paxos acceptors that must accept a value to make it permanent."""
        return self.acceptors // 2 + 1


def begin(ballot: BallotNumber, *, acceptors: int, proposed_value: str | None) -> BallotAttempt:
    """Return a new attempt that starts with the Paxos prepare phase."""
    if ballot <= OPENING_BALLOT:
        raise ValueError("begin() needs a Paxos ballot above 0. Use begin_opening() for ballot 0.")
    return BallotAttempt(
        ballot=ballot,
        acceptors=acceptors,
        proposed_value=proposed_value,
        phase=ProposerPhase.PREPARING,
        highest=ballot,
    )


def begin_opening(opening: str, *, acceptors: int) -> BallotAttempt:
    """Return a Paxos attempt that proposes the register's fast-path value, `opening`.

    The attempt uses ballot 0 and skips the prepare phase. No lower ballot exists, so nothing can
    have been chosen earlier. `opening` is part of the register's identity, so every attempt with
    this ballot proposes the same value.
    """
    return BallotAttempt(
        ballot=OPENING_BALLOT,
        acceptors=acceptors,
        proposed_value=opening,
        phase=ProposerPhase.OFFERING,
        value=opening,
    )


def step(
    attempt: BallotAttempt, acceptor: str, reply: PromiseReply | AcceptedReply | RejectedReply
) -> BallotAttempt:
    """Return the attempt's new state after one acceptor's reply.

    Replies for other ballots or phases are ignored.
    """
    if reply.ballot != attempt.ballot:
        return attempt
    match reply:
        case PromiseReply() if attempt.phase is ProposerPhase.PREPARING:
            return _on_promise(attempt, acceptor, reply.accepted)
        case AcceptedReply() if attempt.phase is ProposerPhase.OFFERING:
            accepted_by = attempt.accepted_by | {acceptor}
            learned = len(accepted_by) >= attempt.majority
            phase = ProposerPhase.LEARNED if learned else attempt.phase
            return replace(attempt, accepted_by=accepted_by, phase=phase)
        case RejectedReply() if attempt.phase in (ProposerPhase.PREPARING, ProposerPhase.OFFERING):
            return _on_rejection(attempt, acceptor, reply.promised)
    return attempt


def _on_promise(
    attempt: BallotAttempt, acceptor: str, accepted: AcceptedValue | None
) -> BallotAttempt:
    if any(alias == acceptor for alias, _ in attempt.promises):
        return attempt
    promises = tuple(sorted([*attempt.promises, (acceptor, accepted)], key=lambda each: each[0]))
    attempt = replace(attempt, promises=promises)
    accepted_values = [each for _, each in promises]
    if (value := chosen(accepted_values, majority=attempt.majority)) is not None:
        return replace(attempt, phase=ProposerPhase.LEARNED, value=value)
    if len(promises) < attempt.majority:
        return attempt
    value = safe_value(accepted_values, proposed_value=attempt.proposed_value)
    if value is None:
        return replace(attempt, phase=ProposerPhase.EMPTY)
    return replace(attempt, phase=ProposerPhase.OFFERING, value=value)


def _on_rejection(attempt: BallotAttempt, acceptor: str, promised: BallotNumber) -> BallotAttempt:
    # Promises only increase, so an acceptor that rejected phase 1 will also reject phase 2.
    rejected_by = attempt.rejected_by | {acceptor}
    preempted = len(rejected_by) > attempt.acceptors - attempt.majority
    return replace(
        attempt,
        rejected_by=rejected_by,
        highest=max(attempt.highest, promised),
        phase=ProposerPhase.PREEMPTED if preempted else attempt.phase,
    )


def safe_value(
    accepted_values: Iterable[AcceptedValue | None], *, proposed_value: str | None
) -> str | None:
    """Return the value to send in Paxos phase 2, once a majority of acceptors has promised.

    Of the values that those acceptors have already accepted, this is the one with the highest
    ballot. If there is none, it is `proposed_value`. This rule ensures that a value chosen by an
    earlier ballot is never replaced.
    """
    accepted = [each for each in accepted_values if each is not None]
    if not accepted:
        return proposed_value
    return max(accepted, key=lambda each: each.ballot).value


def chosen(accepted_values: Iterable[AcceptedValue | None], *, majority: int) -> str | None:
    """Return the value that a majority has accepted with the same ballot, or None."""
    counts = Counter(each for each in accepted_values if each is not None)
    return next((each.value for each, count in counts.items() if count >= majority), None)


class ReadStatus(StrEnum):
    """What a read of the acceptors, without a Paxos prepare, shows about a register's value."""

    CHOSEN = "chosen"
    EMPTY = "empty"
    """A majority of the acceptors has accepted no value, so the register was empty when the read
    began.
    """
    UNCERTAIN = "uncertain"
    """The register may have a value: some acceptor has accepted one, but no majority is known to
    agree. Only a full Paxos round can find out.
    """
    WAITING = "waiting"


def evaluate_reads(
    replies: Iterable[ReadReply], *, acceptors: int
) -> tuple[ReadStatus, str | None]:
    """Work out whether a register has a value, from the acceptors' read replies so far.

    Return (status, value). The value is None unless the status is CHOSEN, which means that a
    majority has accepted that value with the same ballot. `acceptors` is the total number of
    acceptors.
    """
    accepted_values = [each.accepted for each in replies]
    majority = acceptors // 2 + 1
    if (value := chosen(accepted_values, majority=majority)) is not None:
        return ReadStatus.CHOSEN, value
    if len(accepted_values) < majority:
        return ReadStatus.WAITING, None
    if accepted_values.count(None) >= majority:
        return ReadStatus.EMPTY, None
    # The remaining replies could still show a chosen value, but running a full Paxos round is as
    # fast as waiting for them.
    return ReadStatus.UNCERTAIN, None
