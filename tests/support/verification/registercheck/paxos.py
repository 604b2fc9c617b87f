"""A model of Paxos commit: participants, a register for each vote, and the row that copies them.

The registers are atomic here. `quorumcheck` verifies that for the real quorum.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field, replace
from functools import partial

from coordination.transactions.core import state_machines
from coordination.transactions.core.protocols import paxos
from coordination.transactions.core.state_machines import LocalState, ModelBranch, ModelTransaction
from coordination.transactions.core.types import BranchBallot, Outcome, Vote


@dataclass(frozen=True, slots=True)
class World:
    locals: tuple[LocalState, ...]
    registers: tuple[str | None, ...]
    ballots: frozenset[tuple[int, Vote]]
    """Votes that were produced but not yet written."""
    row: ModelTransaction
    ended: frozenset[int] = frozenset()
    heuristic: bool = False
    reported: frozenset[Outcome] = frozenset()
    """The outcomes that any process has acted on."""


def once(held: str | None, proposal: str) -> str:
    """Return a write-once register's value after a proposal."""
    return held or proposal


@dataclass(frozen=True)
class Rules:
    """The rules of the moves. A mutant replaces one."""

    prepare: Callable[[LocalState, Vote], tuple[LocalState, Vote]] = state_machines.prepare
    finish: Callable[[LocalState, Outcome], tuple[LocalState, object]] = state_machines.finish
    written: Callable[[str | None, str], str] = once
    counted: Callable[[BranchBallot, str], BranchBallot] = paxos.reconcile
    outcome: Callable[[Iterable[str | None]], Outcome | None] = paxos.outcome
    closes: bool = True
    """Whether a timeout proposes no to the registers of the missing votes."""


@dataclass(frozen=True)
class PaxosCommit:
    branches: int
    rules: Rules = field(default_factory=Rules)

    def initial(self) -> World:
        each = range(self.branches)
        row = ModelTransaction(branches=tuple(ModelBranch() for _ in each))
        return World(
            tuple(LocalState.IDLE for _ in each), tuple(None for _ in each), frozenset(), row
        )

    def broken(self, state: World) -> str | None:
        if state.heuristic:
            return "a branch ended against the outcome"
        if len(state.reported) > 1:
            return "two outcomes were told"
        if any(state.locals[at] is LocalState.PREPARED for at in state.ended):
            return "a branch that had ended was prepared again"
        if {LocalState.COMMITTED, LocalState.TOMBSTONE} <= set(state.locals):
            return "one branch committed and another aborted"
        return None

    def moves(self, state: World) -> Iterator[tuple[str, World]]:
        for at in range(self.branches):
            for body in (Vote.YES, Vote.NO):
                yield f"{at} is asked, body {body}", self._prepare(state, at, body)
            yield f"a timeout proposes no for {at}", self._close(state, at)
            yield f"the vote of {at} is copied", self._copy(state, at)
            yield f"{at} is finished by the row", self._finish(state, at, state.row.outcome)
            yield f"{at} finishes alone", self._finish(state, at, self._outcome(state))
        for at, vote in state.ballots:
            yield f"{at} votes {vote}", self._vote(state, at, vote)
            yield (
                f"the vote {vote} of {at} is lost",
                replace(state, ballots=state.ballots - {(at, vote)}),
            )
        fresh = ModelTransaction(branches=tuple(ModelBranch() for _ in state.locals))
        yield "a power cut takes the row's copies", replace(state, row=fresh)

    def fair(self, state: World) -> Iterable[Callable[[World], World]]:
        for at in range(self.branches):
            yield partial(self._close, at=at)
            yield partial(self._copy, at=at)
        for at in range(self.branches):
            yield lambda now, at=at: self._finish(now, at, now.row.outcome)  # type: ignore[misc]

    def canonical(self, state: World) -> World:
        """Return the state with its branches sorted, because they are interchangeable."""

        def key(at: int) -> tuple[object, ...]:
            votes = sorted(vote for seq, vote in state.ballots if seq == at)
            row = state.row.branches[at].vote or ""
            register = state.registers[at] or ""
            return (state.locals[at], register, votes, row, at in state.ended)

        order = sorted(range(self.branches), key=key)
        place = {at: new for new, at in enumerate(order)}
        row = replace(state.row, branches=tuple(state.row.branches[at] for at in order))
        return replace(
            state,
            locals=tuple(state.locals[at] for at in order),
            registers=tuple(state.registers[at] for at in order),
            ballots=frozenset((place[at], vote) for at, vote in state.ballots),
            row=row,
            ended=frozenset(place[at] for at in state.ended),
        )

    def over(self, state: World) -> bool:
        ended = {Outcome.COMMITTED: LocalState.COMMITTED, Outcome.ABORTED: LocalState.TOMBSTONE}
        outcome = state.row.outcome
        return outcome is not None and set(state.locals) == {ended[outcome]}

    def _prepare(self, state: World, at: int, body: Vote) -> World:
        local, vote = self.rules.prepare(state.locals[at], body)
        return replace(
            state, locals=_put(state.locals, at, local), ballots=state.ballots | {(at, vote)}
        )

    def _vote(self, state: World, at: int, vote: Vote) -> World:
        held = self.rules.written(state.registers[at], vote.value)
        state = replace(state, registers=_put(state.registers, at, held))
        return self._record(state, self.rules.counted(BranchBallot(seq=at + 1, vote=vote), held))

    def _close(self, state: World, at: int) -> World:
        if not self.rules.closes:
            row = state_machines.decide(state.row, Outcome.ABORTED)
            return self._report(replace(state, row=row), row.outcome)
        held = self.rules.written(state.registers[at], paxos.NO)
        return replace(state, registers=_put(state.registers, at, held))

    def _copy(self, state: World, at: int) -> World:
        held = state.registers[at]
        return (
            state
            if held is None
            else self._record(state, paxos.ballot_from_register(at + 1, held, ""))
        )

    def _record(self, state: World, ballot: BranchBallot) -> World:
        row = state_machines.record_votes(state.row, (ballot,))
        return self._report(replace(state, row=row), row.outcome)

    def _outcome(self, state: World) -> Outcome | None:
        return self.rules.outcome(state.registers)

    def _finish(self, state: World, at: int, outcome: Outcome | None) -> World:
        if outcome is None:
            return state
        local, actual = self.rules.finish(state.locals[at], outcome)
        locals_ = _put(state.locals, at, local)
        state = replace(state, locals=locals_, ended=state.ended | {at})
        if str(actual).startswith("heuristic"):
            state = replace(state, heuristic=True)
        return self._report(state, outcome)

    def _report(self, state: World, outcome: Outcome | None) -> World:
        return state if outcome is None else replace(state, reported=state.reported | {outcome})


def _put(values: tuple, at: int, value: object) -> tuple:  # type: ignore[type-arg]
    return (*values[:at], value, *values[at + 1 :])
