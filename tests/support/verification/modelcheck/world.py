"""The state of the model: rows, participant databases, running handlers and messages in flight.

There is no clock. Values are strings, so that states can be sorted and equal branches exchanged.
"""

from dataclasses import dataclass
from enum import StrEnum
from typing import NamedTuple

from coordination.transactions.core.state_machines import LocalState
from coordination.transactions.core.types import ActualOutcome, Form, Mode, Outcome, Vote

PREPARE, FINISH = "p", "f"
"""Messages in flight. An upper case letter is a finish that names its outcome (mutants only)."""

CONTINUE = "continue"
"""The pending action of sending the transaction's follow-up task."""


class Kind(StrEnum):
    """A branch's mode and form, as far as they make a difference."""

    XA = "xa"
    TCC = "tcc"
    LAST = "last"
    ONE_PHASE = "one_phase"
    SAGA = "saga"
    PIVOT = "pivot"
    FORWARD = "forward"

    @property
    def form(self) -> Form:
        alone = (Kind.LAST, Kind.ONE_PHASE, Kind.PIVOT, Kind.FORWARD)
        return Form(self.value) if self in alone else Form.PREPARE

    @property
    def mode(self) -> Mode:
        if self in (Kind.SAGA, Kind.PIVOT, Kind.FORWARD):
            return Mode.SAGA
        return Mode.TCC if self is Kind.TCC else Mode.XA


class At(StrEnum):
    """A handler's position in its work. A crash can happen at any of them."""

    CLAIMED = "claimed"
    """The handler read that the vote is missing, which may no longer be true."""
    REFUSED = "refused"
    """The participant's work is rolled back, and the tombstone comes next (tcc and one-phase
    branches).
    """
    ANSWERED = "answered"
    """The vote is known, but not yet recorded."""
    ENDING = "ending"
    """The outcome was read from the register."""
    ROLLED_BACK = "rolled back"
    """An xa branch is rolled back, and its tombstone is not yet written."""
    ENDED = "ended"
    """The branch has finished in its own database, but its result is not yet recorded."""
    ORPHAN = "orphan"
    """Like `ENDING`, but in the orphan sweep, which records no result."""
    ORPHAN_ROLLED_BACK = "orphan rolled back"


class Handler(NamedTuple):
    at: At
    holds: str = ""


class Branch(NamedTuple):
    """One branch: its row, its database, its messages and its running handlers.

    Fields marked "Ghost" exist only for checking invariants.
    """

    kind: Kind
    after: tuple[int, ...] | None = None
    """The seqs of its predecessors, or None if this is not a saga."""
    vote: Vote | str = ""
    actual: ActualOutcome | str = ""
    local: LocalState = LocalState.IDLE
    sent: str = ""
    running: tuple[Handler, ...] = ()
    has_tombstone: bool = False
    """Ghost: a tombstone should exist."""
    applied: int = 0
    """Ghost: how often the work became visible."""
    undone: bool = False
    """Ghost: it was compensated."""
    fault: str = ""
    """Ghost: the invariant that a single move violated."""


class Caller(NamedTuple):
    """The caller's progress through its own branches: the next index and the votes so far.

    An empty vote means that the attempt failed.
    """

    next_index: int
    ballots: tuple[str, ...] = ()


class State(NamedTuple):
    outcome: Outcome | str
    reported: Outcome | str
    """Ghost: the outcome that was reported. It must match the register."""
    proposals: tuple[str, ...]
    """The proposals made so far, each of which can be carried out at any later time."""
    then: str
    """The status of the transaction's follow-up task: "" (there is none), "due" or "done"."""
    caller: Caller | None
    branches: tuple[Branch, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Bounds:
    """The branches to explore, and the number of concurrent handlers for each branch."""

    kinds: tuple[Kind, ...]
    handlers: int = 2
    inline: bool = False
    then: bool = False
    gives_up: bool = True
    """Whether a branch can reach its maximum number of attempts."""
    after: tuple[tuple[int, ...], ...] = ()
    """For a saga: the sequence numbers of each step's predecessors."""

    def __str__(self) -> str:
        extra = [word for word in ("inline", "then") if getattr(self, word)]
        if not self.gives_up:
            extra.append("never given up")
        names: list[str] = list(self.kinds)
        if self.after:
            pairs = zip(self.kinds, self.after, strict=True)
            names = ["saga of", *(f"{kind}{list(after)}" for kind, after in pairs)]
        return " ".join([*names, *extra, f"({self.handlers} handlers a branch)"])


def start_of(bounds: Bounds) -> State:
    """Return the state right after the rows are durable. An abort may already be in flight."""
    return State(
        outcome="",
        reported="",
        proposals=(Outcome.ABORTED,),
        then="due" if bounds.then else "",
        caller=Caller(0) if bounds.inline else None,
        branches=tuple(
            Branch(kind, bounds.after[index] if bounds.after else None)
            for index, kind in enumerate(bounds.kinds)
        ),
    )


def replaced(state: State, index: int, branch: Branch) -> State:
    """Return the state with the branch at `index` replaced."""
    branches = state.branches
    return state._replace(branches=(*branches[:index], branch, *branches[index + 1 :]))
