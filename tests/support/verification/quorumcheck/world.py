"""The state of the Paxos model: acceptors, proposers and messages in flight."""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import cache
from typing import NamedTuple

from coordination.consensus.core.acceptor import AcceptorState
from coordination.consensus.core.proposer import BallotAttempt
from coordination.consensus.core.types import (
    AcceptedReply,
    AcceptedValue,
    BallotNumber,
    PromiseReply,
)

ACCEPTORS = ("A", "B", "C")
OPENING_VALUE = "yes"
READ, LOOK = "read", "look"
"""In place of a value: read with a full attempt, or read without a promise."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Bounds:
    """The proposers, their attempts, and the value of each attempt."""

    proposals: tuple[tuple[str, ...], ...]
    """For each proposer, the value of each attempt."""
    opens: tuple[int, ...] = ()
    """Which proposers use ballot 0 in their first attempt."""
    is_late: bool = False
    """Whether replies can also be late or duplicated."""

    def __str__(self) -> str:
        proposals = " | ".join(
            ", ".join(each) + (" by ballot 0" if number in self.opens else "")
            for number, each in enumerate(self.proposals)
        )
        late = ", answers late and twice" if self.is_late else ""
        return f"3 acceptors, {len(self.proposals)} proposers: {proposals}{late}"


class Prepare(NamedTuple):
    """A phase 1 request."""

    ballot: BallotNumber


class Offer(NamedTuple):
    """A phase 2 request."""

    ballot: BallotNumber
    value: str


class ReplyInFlight(NamedTuple):
    """A reply in flight."""

    alias: str
    reply: PromiseReply | AcceptedReply


Message = Prepare | Offer | ReplyInFlight


class Proposer(NamedTuple):
    """One proposer."""

    attempt: BallotAttempt | None = None
    tries: int = 0
    learned: str | None = None
    after: str | None = None
    """The value that was already chosen when this proposer's attempt began."""
    seen: tuple[tuple[str, AcceptedValue | None], ...] | None = None
    """The replies to a plain read, by acceptor. None if no read is running."""
    is_empty: bool = False
    """Whether a plain read found the register empty."""


class Acceptor(NamedTuple):
    """One acceptor, with the history of everything that it has accepted."""

    kept: AcceptorState = AcceptorState()
    took: frozenset[tuple[BallotNumber, str]] = frozenset()


class State(NamedTuple):
    """The whole state, with each part as a number so that states compare quickly."""

    acceptors: tuple[int, ...]
    proposers: tuple[int, ...]
    net: int = 0
    """The messages in flight, as a bit mask."""


class Numbers[T]:
    """Assigns one number to each distinct value."""

    def __init__(self) -> None:
        self._of: dict[T, int] = {}
        self._things: list[T] = []

    def of(self, thing: T) -> int:
        """Return a value's number, and assign one if the value is new."""
        number = self._of.setdefault(thing, len(self._things))
        if number == len(self._things):
            self._things.append(thing)
        return number

    def __getitem__(self, number: int) -> T:
        return self._things[number]

    def in_mask(self, mask: int) -> Iterator[int]:
        """Yield the numbers whose bits are set in `mask`."""
        while mask:
            lowest = mask & -mask
            yield lowest.bit_length() - 1
            mask ^= lowest


class World:
    """The values behind the numbers in a state."""

    def __init__(self) -> None:
        self.acceptors: Numbers[Acceptor] = Numbers()
        self.proposers: Numbers[Proposer] = Numbers()
        self.messages: Numbers[Message] = Numbers()
        self.known: Numbers[object] = Numbers()
        self.rename = cache(self._renamed)
        self.known_of = cache(self._known_of)

    def canonical(self, state: State) -> State:
        """Return one representative for all states that differ only in the order of the
        acceptors.
        """
        columns = [self.known_of(each) for each in state.proposers]
        marks = sorted(
            (acceptor, *(column[index] for column in columns), index)
            for index, acceptor in enumerate(state.acceptors)
        )
        order = tuple(mark[-1] for mark in marks)
        if order == (0, 1, 2):
            return state
        return State(
            tuple(state.acceptors[old] for old in order),
            tuple(self.rename(each, order) for each in state.proposers),
            state.net,
        )

    def _known_of(self, number: int) -> tuple[int, ...]:
        """Return what a proposer knows about each acceptor."""
        proposer = self.proposers[number]
        promises = dict(proposer.attempt.promises) if proposer.attempt else {}
        agreed = proposer.attempt.accepted_by if proposer.attempt else frozenset()
        seen = dict(proposer.seen or ())
        return tuple(
            self.known.of((alias in agreed, promises.get(alias, 0), seen.get(alias, 0)))
            for alias in ACCEPTORS
        )

    def _renamed(self, number: int, order: tuple[int, ...]) -> int:
        names = {ACCEPTORS[old]: ACCEPTORS[new] for new, old in enumerate(order)}
        return self.proposers.of(_renamed(self.proposers[number], names))


def _renamed(proposer: Proposer, names: dict[str, str]) -> Proposer:
    attempt, seen = proposer.attempt, proposer.seen
    if attempt is not None and (attempt.promises or attempt.accepted_by):
        # A mutant that counts duplicate replies invents aliases for them. Leave those unchanged.
        promises = sorted(
            ((names.get(alias, alias), found) for alias, found in attempt.promises),
            key=lambda each: each[0],
        )
        agreed = frozenset(names.get(alias, alias) for alias in attempt.accepted_by)
        attempt = replace(attempt, promises=tuple(promises), accepted_by=agreed)
    if seen:
        seen = tuple(sorted(((names[alias], found) for alias, found in seen), key=lambda e: e[0]))
    return proposer._replace(attempt=attempt, seen=seen)


def put(items: tuple[int, ...], index: int, item: int) -> tuple[int, ...]:
    """Return the tuple with the item at `index` replaced."""
    return (*items[:index], item, *items[index + 1 :])
