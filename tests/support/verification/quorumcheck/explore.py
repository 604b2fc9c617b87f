"""Search all orders of events breadth first for the shortest counterexample.

Requests are never removed, so each can be late, duplicated, reordered or lost. A proposer can
restart at any time with a ballot in any position, which covers both a rejection and a crash. A
killed or frozen acceptor is one that receives nothing. Rejections are not delivered, because they
only make a proposer restart.

A reply is delivered at once or never. A delay changes nothing, because the proposer could equally
have been slow to act. `Bounds.is_late` verifies that.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import cache
from typing import Any

from coordination.consensus.core.acceptor import AcceptorState
from coordination.consensus.core.proposer import BallotAttempt, ProposerPhase, ReadStatus
from coordination.consensus.core.types import AcceptedReply, PromiseReply, ReadReply, RejectedReply
from tests.support.verification.quorumcheck.rules import Rules
from tests.support.verification.quorumcheck.world import (
    ACCEPTORS,
    LOOK,
    OPENING_VALUE,
    READ,
    Acceptor,
    Bounds,
    Message,
    Offer,
    Prepare,
    Proposer,
    ReplyInFlight,
    State,
    World,
    put,
)

Move = tuple[Any, ...]
"""The next state, followed by the words that describe the move."""


@dataclass(slots=True)
class Exploration:
    """The result of a search."""

    bounds: Bounds
    states: int = 0
    moves: int = 0
    chosen: set[str] = field(default_factory=set)
    broken: str | None = None
    trace: list[str] = field(default_factory=list)

    def __str__(self) -> str:
        lines = [f"{self.bounds}: {self.states:,} states, {self.moves:,} moves"]
        if self.broken is not None:
            lines += [f"broken: {self.broken}", *self.trace]
        return "\n".join(lines)


class Search:
    """One search within the given bounds."""

    def __init__(self, rules: Rules, bounds: Bounds) -> None:
        self.rules, self.bounds = rules, bounds
        self.proposed = {proposed_value for each in bounds.proposals for proposed_value in each} - {
            READ,
            LOOK,
        }
        self.way: dict[State, tuple[State, str] | None] = {}
        self.world = World()
        # Most of these calls are repeated thousands of times.
        self._arrived = cache(self._arrive)
        self._stepped = cache(self._step)
        self._chosen = cache(self._choose)
        self._faulty = cache(self._fault)

    def run(self) -> Exploration:
        """Visit every state, and stop at the first violation."""
        found = Exploration(self.bounds)
        acceptor, proposer = (
            self.world.acceptors.of(Acceptor()),
            self.world.proposers.of(Proposer()),
        )
        start = State((acceptor,) * 3, (proposer,) * len(self.bounds.proposals))
        self.way[start] = None
        level = [start]
        while level and found.broken is None:
            following: list[State] = []
            for state in level:
                self._visit(state, following, found)
                if found.broken is not None:
                    break
            level = following
        found.states = len(self.way)
        return found

    def _visit(self, state: State, following: list[State], found: Exploration) -> None:
        for move in self._moves(state):
            found.moves += 1
            after = move[0] if self.bounds.is_late else self.world.canonical(move[0])
            if after in self.way:
                continue
            self.way[after] = (state, " ".join(map(str, move[1:])))
            following.append(after)
            found.chosen |= self._chosen(after.acceptors)
            if (fault := self._faulty(after.acceptors, after.proposers)) is not None:
                found.broken, found.trace = fault, self._trace(after)
                return

    def _moves(self, state: State) -> Iterator[Move]:
        for number, proposer in enumerate(state.proposers):
            yield from self._begins(state, number)
            if self.world.proposers[proposer].seen is not None:
                yield from self._looks(state, number)
        for message in self.world.messages.in_mask(state.net):
            payload = self.world.messages[message]
            if isinstance(payload, ReplyInFlight):
                yield from self._deliver_reply(state, payload)
            else:
                for index in range(3):
                    yield from self._arrives(state, message, index)
        if self.rules.amnesia:
            for index, each in enumerate(state.acceptors):
                empty = self.world.acceptors[each]._replace(kept=AcceptorState())
                after = put(state.acceptors, index, self.world.acceptors.of(empty))
                yield state._replace(acceptors=after), ACCEPTORS[index], "forgets everything"

    def _begins(self, state: State, number: int) -> Iterator[Move]:
        proposer = self.world.proposers[state.proposers[number]]
        proposals = self.bounds.proposals[number]
        if proposer.tries == len(proposals):
            return
        proposed_value = proposals[proposer.tries]
        chosen = next(iter(self._chosen(state.acceptors)), None)
        fresh = Proposer(None, proposer.tries + 1, None, chosen)
        if proposed_value == LOOK:
            looking = self.world.proposers.of(fresh._replace(seen=()))
            yield state._replace(proposers=put(state.proposers, number, looking)), number, "looks"
            return
        for attempt in self._attempts(
            state, number, None if proposed_value == READ else proposed_value
        ):
            message = _sent(attempt)
            begun = self.world.proposers.of(fresh._replace(attempt=attempt))
            net = state.net | 1 << self.world.messages.of(message)
            proposers = put(state.proposers, number, begun)
            yield State(state.acceptors, proposers, net), number, "begins with", message

    def _attempts(
        self, state: State, number: int, proposed_value: str | None
    ) -> Iterator[BallotAttempt]:
        tries = self.world.proposers[state.proposers[number]].tries
        if number in self.bounds.opens and tries == 0:
            assert proposed_value is not None
            yield self.rules.begin_opening(
                OPENING_VALUE, acceptors=3, proposed_value=proposed_value
            )
            return
        sent = [self.world.messages[each] for each in self.world.messages.in_mask(state.net)]
        rounds = [each.ballot.round for each in sent if isinstance(each, Prepare | Offer)]
        for round_ in range(1, max(rounds, default=0) + 2):
            ballot = self.rules.ballot(round_, f"{number}{tries}", first=f"{number}0")
            yield self.rules.begin(ballot, acceptors=3, proposed_value=proposed_value)

    def _looks(self, state: State, number: int) -> Iterator[Move]:
        proposer = self.world.proposers[state.proposers[number]]
        for index, alias in enumerate(ACCEPTORS):
            if alias in dict(proposer.seen or ()):
                continue
            accepted = self.world.acceptors[state.acceptors[index]].kept.accepted
            seen = tuple(sorted([*(proposer.seen or ()), (alias, accepted)], key=lambda e: e[0]))
            looked, value = self.rules.look([ReadReply(each) for _, each in seen], acceptors=3)
            after = proposer._replace(seen=seen)
            if looked is ReadStatus.CHOSEN:
                after = proposer._replace(seen=None, learned=value)
            elif looked is ReadStatus.EMPTY:
                after = proposer._replace(seen=None, is_empty=True)
            elif looked is ReadStatus.UNCERTAIN:
                after = proposer._replace(seen=None)
            proposers = put(state.proposers, number, self.world.proposers.of(after))
            yield state._replace(proposers=proposers), number, "sees", accepted, "at", alias

    def _arrives(self, state: State, message: int, index: int) -> Iterator[Move]:
        acceptor, reply = self._arrived(state.acceptors[index], message)
        if reply is None:
            return
        after = state._replace(acceptors=put(state.acceptors, index, acceptor))
        payload = ReplyInFlight(ACCEPTORS[index], reply)
        what = self.world.messages[message]
        if self.bounds.is_late:
            net = after.net | 1 << self.world.messages.of(payload)
            yield after._replace(net=net), what, "comes to", payload.alias
            return
        is_delivered = False
        for move in self._deliver_reply(after, payload):
            is_delivered = True
            yield move
        # An acceptance only reveals a chosen value, so always delivering it loses no behaviour.
        if not is_delivered or isinstance(reply, PromiseReply):
            yield after, what, "comes to", payload.alias, "and nothing back"

    def _arrive(
        self, acceptor: int, message: int
    ) -> tuple[int, PromiseReply | AcceptedReply | None]:
        before, payload = self.world.acceptors[acceptor], self.world.messages[message]
        took = before.took
        reply: PromiseReply | AcceptedReply | RejectedReply
        if isinstance(payload, Prepare):
            kept, reply = self.rules.prepare(before.kept, payload.ballot)
        else:
            assert isinstance(payload, Offer)
            kept, reply = self.rules.accept(before.kept, payload.ballot, payload.value)
            took = took | {(payload.ballot, payload.value)}
        if isinstance(reply, RejectedReply):
            return acceptor, None
        return self.world.acceptors.of(Acceptor(kept, took)), reply

    def _deliver_reply(self, state: State, payload: ReplyInFlight) -> Iterator[Move]:
        for number, proposer in enumerate(state.proposers):
            after, sent = self._stepped(number, proposer, payload)
            if after != proposer:
                proposers = put(state.proposers, number, after)
                yield State(state.acceptors, proposers, state.net | sent), number, "hears", payload

    def _step(self, number: int, proposer: int, payload: ReplyInFlight) -> tuple[int, int]:
        """Return the proposer after a reply, and the bit of the message that it sends."""
        before = self.world.proposers[proposer]
        if before.attempt is None or not self._is_meant(payload, number, before.attempt):
            return proposer, 0
        attempt = self.rules.stepped(before.attempt, payload.alias, payload.reply)
        if attempt == before.attempt:
            return proposer, 0
        learned = attempt.value if attempt.phase is ProposerPhase.LEARNED else None
        after = before._replace(attempt=attempt, learned=learned)
        sent = 0
        if attempt.phase is ProposerPhase.OFFERING:
            sent = 1 << self.world.messages.of(_sent(attempt))
        return self.world.proposers.of(after), sent

    def _is_meant(self, payload: ReplyInFlight, number: int, attempt: BallotAttempt) -> bool:
        """Return whether a reply is for this proposer. Late replies may be for an earlier
        attempt.
        """
        ballot = payload.reply.ballot
        if ballot == attempt.ballot:
            return True
        return self.bounds.is_late and ballot.round > 0 and ballot.nonce.startswith(f"{number}")

    def _choose(self, acceptors: tuple[int, ...]) -> frozenset[str]:
        """Return every value that was ever chosen."""
        took = [each for number in acceptors for each in self.world.acceptors[number].took]
        return frozenset(each[1] for each in took if took.count(each) >= 2)

    def _fault(self, acceptors: tuple[int, ...], proposers: tuple[int, ...]) -> str | None:
        chosen = self._chosen(acceptors)
        known = [self.world.proposers[each] for each in proposers]
        learned = {each.learned for each in known if each.learned is not None}
        if len(chosen | learned) > 1:
            return f"agreement: chosen {sorted(chosen)}, learned {sorted(learned)}"
        if learned - chosen:
            return f"learned {learned}, which is not chosen"
        if chosen - self.proposed - {OPENING_VALUE}:
            return f"validity: no proposer proposed {chosen - self.proposed}"
        for each in known:
            if _is_empty(each) and each.after is not None:
                return f"a reader says nothing after {each.after} was chosen"
        return None

    def _trace(self, last: State) -> list[str]:
        lines: list[str] = []
        step = self.way[last]
        while step is not None:
            before, what = step
            lines.append(f"    {what}")
            step = self.way[before]
        return lines[::-1]


def _is_empty(proposer: Proposer) -> bool:
    return proposer.is_empty or (
        proposer.attempt is not None and proposer.attempt.phase is ProposerPhase.EMPTY
    )


def _sent(attempt: BallotAttempt) -> Message:
    if attempt.phase is ProposerPhase.PREPARING:
        return Prepare(attempt.ballot)
    assert attempt.value is not None
    return Offer(attempt.ballot, attempt.value)


def explore(rules: Rules, bounds: Bounds) -> Exploration:
    """Visit every state within the bounds."""
    return Search(rules, bounds).run()


__all__ = ["Bounds", "Exploration", "explore"]
