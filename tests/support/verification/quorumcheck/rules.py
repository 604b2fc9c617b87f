"""The real Paxos rules as the model checker calls them, and mutants that each override one."""

from collections.abc import Sequence
from dataclasses import replace

from coordination.consensus.core import acceptor, proposer
from coordination.consensus.core.acceptor import AcceptorState
from coordination.consensus.core.proposer import BallotAttempt, ProposerPhase, ReadStatus
from coordination.consensus.core.types import (
    AcceptedReply,
    AcceptedValue,
    BallotNumber,
    PromiseReply,
    ReadReply,
    RejectedReply,
)

Reply = PromiseReply | AcceptedReply | RejectedReply


class Rules:
    """The correct rules."""

    amnesia = False
    """Whether an acceptor can lose all its state and keep voting."""

    def prepare(
        self, state: AcceptorState, ballot: BallotNumber
    ) -> tuple[AcceptorState, PromiseReply | RejectedReply]:
        """Handle a prepare request at an acceptor."""
        return acceptor.prepare(state, ballot)

    def accept(
        self, state: AcceptorState, ballot: BallotNumber, value: str
    ) -> tuple[AcceptorState, AcceptedReply | RejectedReply]:
        """Handle an accept request at an acceptor."""
        return acceptor.accept(state, ballot, value)

    def begin(
        self, ballot: BallotNumber, *, acceptors: int, proposed_value: str | None
    ) -> BallotAttempt:
        """Start an attempt with a prepare phase."""
        return proposer.begin(ballot, acceptors=acceptors, proposed_value=proposed_value)

    def begin_opening(self, opening: str, *, acceptors: int, proposed_value: str) -> BallotAttempt:
        """Start an attempt with ballot 0, which carries `opening` and ignores `proposed_value`."""
        return proposer.begin_opening(opening, acceptors=acceptors)

    def ballot(self, round_: int, letter: str, *, first: str) -> BallotNumber:
        """Return a ballot with a new nonce."""
        return BallotNumber(round_, letter)

    def look(self, seen: Sequence[ReadReply], *, acceptors: int) -> tuple[ReadStatus, str | None]:
        """Return what the replies to a read without a prepare show about the register."""
        return proposer.evaluate_reads(seen, acceptors=acceptors)

    def stepped(self, attempt: BallotAttempt, alias: str, reply: Reply) -> BallotAttempt:
        """Return the proposer's attempt after one acceptor's reply."""
        return proposer.step(attempt, alias, reply)


class Mutant(Rules):
    """A known bug."""


class BallotReused(Mutant):
    """A restarted proposer reuses its earlier ballot."""

    def ballot(self, round_: int, letter: str, *, first: str) -> BallotNumber:
        return BallotNumber(1, first)


class AcceptedForgottenInThePromise(Mutant):
    """A promise omits the accepted value."""

    def prepare(
        self, state: AcceptorState, ballot: BallotNumber
    ) -> tuple[AcceptorState, PromiseReply | RejectedReply]:
        after, reply = acceptor.prepare(state, ballot)
        return after, replace(reply, accepted=None) if isinstance(reply, PromiseReply) else reply


class AcceptedDroppedByThePromise(Mutant):
    """An acceptor discards its accepted value when it makes a promise."""

    def prepare(
        self, state: AcceptorState, ballot: BallotNumber
    ) -> tuple[AcceptorState, PromiseReply | RejectedReply]:
        after, reply = acceptor.prepare(state, ballot)
        return (AcceptorState(ballot), reply) if isinstance(reply, PromiseReply) else (after, reply)


class MinorityDecides(Mutant):
    """One acceptor of three is taken for a majority."""

    def begin(
        self, ballot: BallotNumber, *, acceptors: int, proposed_value: str | None
    ) -> BallotAttempt:
        return proposer.begin(ballot, acceptors=1, proposed_value=proposed_value)


class Amnesia(Mutant):
    """An acceptor that lost its data keeps voting."""

    amnesia = True


class AcceptedBelowThePromise(Mutant):
    """An acceptor accepts a ballot below its promise."""

    def accept(
        self, state: AcceptorState, ballot: BallotNumber, value: str
    ) -> tuple[AcceptorState, AcceptedReply | RejectedReply]:
        promised = state.promised if state.promised and state.promised > ballot else ballot
        return AcceptorState(promised, AcceptedValue(ballot, value)), AcceptedReply(ballot)


class AcceptingPromisesNothing(Mutant):
    """Accepting does not count as a promise, so a lower ballot can overwrite the value."""

    def accept(
        self, state: AcceptorState, ballot: BallotNumber, value: str
    ) -> tuple[AcceptorState, AcceptedReply | RejectedReply]:
        after, reply = acceptor.accept(state, ballot, value)
        return (
            (AcceptorState(state.promised, after.accepted), reply)
            if after != state
            else (after, reply)
        )


class PromiseTakenBack(Mutant):
    """An acceptor promises a lower ballot after a higher one."""

    def prepare(
        self, state: AcceptorState, ballot: BallotNumber
    ) -> tuple[AcceptorState, PromiseReply | RejectedReply]:
        return AcceptorState(ballot, state.accepted), PromiseReply(ballot, state.accepted)


class OwnValueFirst(Mutant):
    """A proposer offers its own value even if it finds an accepted one."""

    def stepped(self, attempt: BallotAttempt, alias: str, reply: Reply) -> BallotAttempt:
        after = proposer.step(attempt, alias, reply)
        changed = after.phase is ProposerPhase.OFFERING and after.phase is not attempt.phase
        return (
            replace(after, value=attempt.proposed_value)
            if changed and attempt.proposed_value
            else after
        )


class LowestBallotGoesOn(Mutant):
    """A proposer offers the value of the lowest ballot that it has found."""

    def stepped(self, attempt: BallotAttempt, alias: str, reply: Reply) -> BallotAttempt:
        after = proposer.step(attempt, alias, reply)
        found = [each for _, each in after.promises if each is not None]
        if after.phase is ProposerPhase.OFFERING and after.phase is not attempt.phase and found:
            return replace(after, value=min(found, key=lambda each: each.ballot).value)
        return after


class AnswersToAnyBallotCount(Mutant):
    """A proposer counts replies to its earlier ballots."""

    def stepped(self, attempt: BallotAttempt, alias: str, reply: Reply) -> BallotAttempt:
        return proposer.step(attempt, alias, replace(reply, ballot=attempt.ballot))


class ACopyCountsTwice(Mutant):
    """A proposer counts a duplicate reply as a second acceptor."""

    def stepped(self, attempt: BallotAttempt, alias: str, reply: Reply) -> BallotAttempt:
        while alias in attempt.accepted_by or any(alias == known for known, _ in attempt.promises):
            alias += "'"
        return proposer.step(attempt, alias, reply)


class OpeningIsAnyValue(Mutant):
    """Ballot 0 carries the proposer's own value instead of the opening."""

    def begin_opening(self, opening: str, *, acceptors: int, proposed_value: str) -> BallotAttempt:
        return proposer.begin_opening(proposed_value, acceptors=acceptors)


class EmptyAfterOne(Mutant):
    """A reader reports an empty register after one empty reply."""

    def stepped(self, attempt: BallotAttempt, alias: str, reply: Reply) -> BallotAttempt:
        if (
            isinstance(reply, PromiseReply)
            and reply.accepted is None
            and attempt.proposed_value is None
        ):
            return replace(attempt, phase=ProposerPhase.EMPTY)
        return proposer.step(attempt, alias, reply)


class ReadWithoutFinishing(Mutant):
    """A reader treats any accepted value as chosen."""

    def stepped(self, attempt: BallotAttempt, alias: str, reply: Reply) -> BallotAttempt:
        after = proposer.step(attempt, alias, reply)
        if attempt.proposed_value is None and after.phase is ProposerPhase.OFFERING:
            return replace(after, phase=ProposerPhase.LEARNED)
        return after


class OneIsSeenForAll(Mutant):
    """A plain read treats one acceptor's value as chosen."""

    def look(self, seen: Sequence[ReadReply], *, acceptors: int) -> tuple[ReadStatus, str | None]:
        found = [each.accepted for each in seen if each.accepted is not None]
        return (
            (ReadStatus.CHOSEN, found[0].value)
            if found
            else proposer.evaluate_reads(seen, acceptors=3)
        )


class NothingSeenOnceIsNothing(Mutant):
    """A plain read reports an empty register after one empty reply."""

    def look(self, seen: Sequence[ReadReply], *, acceptors: int) -> tuple[ReadStatus, str | None]:
        looked = proposer.evaluate_reads(seen, acceptors=acceptors)
        unseen = any(each.accepted is None for each in seen)
        return (ReadStatus.EMPTY, None) if looked[0] is ReadStatus.WAITING and unseen else looked


class AnyBallotsMakeAMajority(Mutant):
    """A plain read counts equal values although their ballots differ."""

    def look(self, seen: Sequence[ReadReply], *, acceptors: int) -> tuple[ReadStatus, str | None]:
        values = [each.accepted.value for each in seen if each.accepted is not None]
        same = [value for value in values if values.count(value) >= 2]
        return (
            (ReadStatus.CHOSEN, same[0])
            if same
            else proposer.evaluate_reads(seen, acceptors=acceptors)
        )


class OpeningBySkippingTheFirstPhase(Mutant):
    """A proposer skips phase 1 with a ballot other than 0."""

    def begin(
        self, ballot: BallotNumber, *, acceptors: int, proposed_value: str | None
    ) -> BallotAttempt:
        attempt = proposer.begin(ballot, acceptors=acceptors, proposed_value=proposed_value)
        return (
            replace(attempt, phase=ProposerPhase.OFFERING, value=proposed_value)
            if proposed_value
            else attempt
        )


MUTANTS: tuple[type[Mutant], ...] = tuple(Mutant.__subclasses__())
