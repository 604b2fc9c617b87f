"""Number each distinct state of a transaction's rows, and memoize the engine's pure functions.

This cache is what allows thousands of simulation runs per second with the real functions.
"""

from collections.abc import Callable
from dataclasses import dataclass

from coordination.transactions.core.engine import EngineEffect
from coordination.transactions.core.state_machines import (
    IllegalTransition,
    ModelBranch,
    ModelTransaction,
)
from coordination.transactions.core.types import (
    ActualOutcome,
    BranchBallot,
    BranchResult,
    BranchSnapshot,
    Outcome,
    Protocol,
    TransactionSnapshot,
    Vote,
)
from coordination.transactions.simulator.engine.rules import EngineRules
from coordination.transactions.simulator.engine.transaction_shapes import BranchKind

YES, YES_COMMITTED, NO, NO_ABORTED, READ_ONLY = (
    "yes",
    "yes, committed",
    "no",
    "no, aborted",
    "read only",
)
BALLOTS: dict[str, tuple[Vote, ActualOutcome | None]] = {
    YES: (Vote.YES, None),
    YES_COMMITTED: (Vote.YES, ActualOutcome.COMMITTED),
    NO: (Vote.NO, None),
    NO_ABORTED: (Vote.NO, ActualOutcome.ABORTED),
    READ_ONLY: (Vote.READ_ONLY, ActualOutcome.READ_ONLY),
}

VoteBatch = tuple[tuple[int, str], ...]
"""Several branches' votes. Each pair is a branch's sequence number and its vote, as a key of
`BALLOTS`.
"""


class LastAgentRejected(Exception):
    """The coordinator rejected the commit of the branch that runs last and decides the outcome."""


@dataclass(frozen=True, slots=True)
class RowFacts:
    """The outcome, votes and branch results in one state of a simulated transaction."""

    outcome: Outcome | None
    votes: tuple[Vote | None, ...]
    actuals: tuple[ActualOutcome | None, ...]
    pending: int
    unfinished: int


class TransitionCache:
    """Memoizes the transaction engine's state transitions, to make simulations fast.

    Each distinct state of a transaction's database rows gets a number. Methods such as `vote` take
    a state's number and return the next state's number.
    """

    flushes_votes = False
    """Whether a vote is flushed to disk even if it does not decide the outcome."""
    is_register = True
    """Whether the transaction's row is the authoritative record of the outcome, not a copy.

    If so, a vote that decides the outcome is flushed to disk.
    """

    def __init__(
        self,
        rules: EngineRules,
        kinds: tuple[BranchKind, ...],
        protocol: Protocol = Protocol.TWO_PHASE,
    ) -> None:
        self.rules = rules
        self.kinds = kinds
        self.protocol = protocol
        self.rows: list[ModelTransaction] = []
        self.facts: list[RowFacts] = []
        self._numbers: dict[ModelTransaction, int] = {}
        self._votes: dict[tuple[int, VoteBatch], int] = {}
        self._decisions: dict[tuple[int, Outcome], int] = {}
        self._results: dict[tuple[int, int, ActualOutcome], int] = {}
        self._effects: dict[tuple[int, bool, bool, int], tuple[EngineEffect, ...]] = {}
        self.checked: dict[tuple[object, ...], str | None] = {}
        """The result of each invariant check so far, by state: the violation's text, or None."""
        self.first = self._number(
            ModelTransaction(branches=tuple([self.branch_row(kind) for kind in kinds]))
        )

    def branch_row(self, kind: BranchKind) -> ModelBranch:
        """Return a branch's row as it is when the transaction begins."""
        return ModelBranch(form=kind.form)

    def branch_state(self, seq: int, facts: RowFacts, *, due: bool) -> BranchSnapshot:
        """Return the `BranchSnapshot` of branch number `seq`, as input for the transaction
        engine.
        """
        kind = self.kinds[seq - 1]
        return BranchSnapshot(
            seq=seq,
            participant=f"participant {seq}",
            node="",
            using="",
            mode=kind.mode,
            form=kind.form,
            vote=facts.votes[seq - 1],
            actual=facts.actuals[seq - 1],
            due=due,
        )

    def vote(self, row: int, cast: VoteBatch) -> int:
        """Apply the votes in `cast` to the state numbered `row`, and return the new state's number.

        Raises LastAgentRejected if these votes are an illegal transition from that state.
        """
        key = (row, cast)
        if key not in self._votes:
            ballots = tuple(
                [
                    BranchBallot(seq=s, vote=BALLOTS[kind][0], actual=BALLOTS[kind][1])
                    for s, kind in cast
                ]
            )
            try:
                self._votes[key] = self._number(self.rules.record_votes(self.rows[row], ballots))
            except IllegalTransition:
                self._votes[key] = -1
        if self._votes[key] < 0:
            raise LastAgentRejected
        return self._votes[key]

    def decide(self, row: int, outcome: Outcome) -> int:
        """Return the transaction's next state after `outcome` (commit or abort) is proposed.

        This cache identifies each state by a number; `row` is the current state's number.
        """
        key = (row, outcome)
        if key not in self._decisions:
            self._decisions[key] = self._number(self.rules.decide(self.rows[row], outcome))
        return self._decisions[key]

    def result(self, row: int, seq: int, actual: ActualOutcome) -> int:
        """Return the transaction's next state after branch `seq` finishes with result `actual`.

        This cache identifies each state by a number; `row` is the current state's number.
        """
        key = (row, seq, actual)
        if key not in self._results:
            results = (BranchResult(seq=seq, actual=actual),)
            self._results[key] = self._number(self.rules.record_results(self.rows[row], results))
        return self._results[key]

    def effects(
        self, row: int, *, expired: bool, continue_due: bool, due: int
    ) -> tuple[EngineEffect, ...]:
        """Return the actions that the engine wants to take next in the state numbered `row`.

        `expired` means that the deadline has passed, and `continue_due` that the follow-up task has
        not been sent yet. `due` is a bit mask of the branches whose retry delay has passed.
        """
        key = (row, expired, continue_due, due)
        if key not in self._effects:
            snapshot = self.snapshot(row, expired=expired, continue_due=continue_due, due=due)
            self._effects[key] = self.rules.step(snapshot)
        return self._effects[key]

    def snapshot(
        self, row: int, *, expired: bool, continue_due: bool, due: int
    ) -> TransactionSnapshot:
        """Return a simulated transaction's state as the snapshot that `engine.step` takes.

        `row` is the number by which this cache identifies the state.
        """
        facts = self.facts[row]
        branches = tuple(
            [
                self.branch_state(seq, facts, due=bool(due >> seq & 1))
                for seq in range(1, len(self.kinds) + 1)
            ]
        )
        return TransactionSnapshot(
            gid="g",
            protocol=self.protocol,
            outcome=facts.outcome,
            expired=expired,
            ended=facts.outcome is not None and not facts.unfinished and not continue_due,
            continue_due=continue_due,
            branches=branches,
        )

    def check_once(self, key: tuple[object, ...], check: Callable[[], str | None]) -> str | None:
        """Return the result of the invariant check `check()`, memoized per state (`key`)."""
        if key not in self.checked:
            self.checked[key] = check()
        return self.checked[key]

    def _number(self, row: ModelTransaction) -> int:
        number = self._numbers.get(row)
        if number is None:
            number = self._numbers[row] = len(self.rows)
            self.rows.append(row)
            self.facts.append(
                RowFacts(
                    outcome=row.outcome,
                    votes=tuple([branch.vote for branch in row.branches]),
                    actuals=tuple([branch.actual for branch in row.branches]),
                    pending=row.pending,
                    unfinished=row.unfinished,
                )
            )
        return number
