"""The pure reference model of a distributed transaction, written as state machines.

One describes a branch in its participant's database, and the other the transaction's row in the
coordinator's database. The real implementations are `branches/` and the SQL functions of migration
0002. Contract tests compare them with these tables, and the model checker explores the same tables,
so its results apply to the real code.
"""

from dataclasses import dataclass, replace
from enum import StrEnum

from coordination.transactions.core.types import (
    ActualOutcome,
    BranchBallot,
    BranchResult,
    Form,
    Mode,
    Outcome,
    Vote,
)

APPROVING_VOTES = (Vote.YES, Vote.READ_ONLY)


class LocalState(StrEnum):
    """The state of a branch in the participant's own database."""

    IDLE = "idle"
    """The branch never ran in this database, or its work was rolled back and left no record."""
    PREPARED = "prepared"
    """The branch's work is durable, and waits to be committed or rolled back."""
    DONE = "done"
    """Saga steps only: the step's action has committed, and has not been undone by its
    compensation.
    """
    COMMITTED = "committed"
    """The branch's work is visible, and so is its witness (the row that proves the commit)."""
    TOMBSTONE = "tombstone"
    """Permanently aborted: a late prepare is rejected."""


class IllegalTransition(AssertionError):
    """A combination of state and event that no rule allows."""


PREPARE: dict[tuple[LocalState, Vote], tuple[LocalState, Vote]] = {
    # (current state, the vote the body would give) → (next state, the vote returned)
    (LocalState.IDLE, Vote.YES): (LocalState.PREPARED, Vote.YES),
    (LocalState.IDLE, Vote.NO): (LocalState.IDLE, Vote.NO),
    (LocalState.IDLE, Vote.READ_ONLY): (LocalState.IDLE, Vote.READ_ONLY),
    # The body never runs twice: the durable state determines the vote.
    **{(LocalState.PREPARED, body): (LocalState.PREPARED, Vote.YES) for body in Vote},
    **{(LocalState.COMMITTED, body): (LocalState.COMMITTED, Vote.YES) for body in Vote},
    **{(LocalState.TOMBSTONE, body): (LocalState.TOMBSTONE, Vote.NO) for body in Vote},
}

FINISH: dict[tuple[LocalState, Outcome], tuple[LocalState, ActualOutcome]] = {
    (LocalState.PREPARED, Outcome.COMMITTED): (LocalState.COMMITTED, ActualOutcome.COMMITTED),
    (LocalState.PREPARED, Outcome.ABORTED): (LocalState.TOMBSTONE, ActualOutcome.ABORTED),
    (LocalState.COMMITTED, Outcome.COMMITTED): (LocalState.COMMITTED, ActualOutcome.COMMITTED),
    (LocalState.COMMITTED, Outcome.ABORTED): (LocalState.COMMITTED, ActualOutcome.HEURISTIC_COMMIT),
    (LocalState.IDLE, Outcome.ABORTED): (LocalState.TOMBSTONE, ActualOutcome.ABORTED),
    (LocalState.TOMBSTONE, Outcome.ABORTED): (LocalState.TOMBSTONE, ActualOutcome.ABORTED),
    # A yes vote always has prepared work, so the branch was rolled back outside Concord.
    (LocalState.IDLE, Outcome.COMMITTED): (LocalState.IDLE, ActualOutcome.HEURISTIC_ROLLBACK),
    (LocalState.TOMBSTONE, Outcome.COMMITTED): (
        LocalState.TOMBSTONE,
        ActualOutcome.HEURISTIC_ROLLBACK,
    ),
}


STEP_PREPARE: dict[tuple[LocalState, Vote], tuple[LocalState, Vote]] = {
    (LocalState.IDLE, Vote.YES): (LocalState.DONE, Vote.YES),
    (LocalState.IDLE, Vote.NO): (LocalState.IDLE, Vote.NO),
    **{(LocalState.DONE, body): (LocalState.DONE, Vote.YES) for body in (Vote.YES, Vote.NO)},
    **{
        (LocalState.TOMBSTONE, body): (LocalState.TOMBSTONE, Vote.NO)
        for body in (Vote.YES, Vote.NO)
    },
}
"""How a saga step reacts to a prepare request.

Maps (state, participant's vote) to (new state, branch's vote). A saga step never votes read-only,
because it always writes a row that keeps it from running twice.
"""

STEP_FINISH: dict[tuple[LocalState, Outcome], tuple[LocalState, ActualOutcome]] = {
    (LocalState.DONE, Outcome.COMMITTED): (LocalState.DONE, ActualOutcome.COMMITTED),
    (LocalState.DONE, Outcome.ABORTED): (LocalState.TOMBSTONE, ActualOutcome.ABORTED),
    (LocalState.IDLE, Outcome.ABORTED): (LocalState.TOMBSTONE, ActualOutcome.ABORTED),
    (LocalState.TOMBSTONE, Outcome.ABORTED): (LocalState.TOMBSTONE, ActualOutcome.ABORTED),
    (LocalState.IDLE, Outcome.COMMITTED): (LocalState.IDLE, ActualOutcome.HEURISTIC_ROLLBACK),
    (LocalState.TOMBSTONE, Outcome.COMMITTED): (
        LocalState.TOMBSTONE,
        ActualOutcome.HEURISTIC_ROLLBACK,
    ),
}
"""The state transitions of a saga step when its transaction commits or aborts.

An abort compensates an action that has already completed.
"""

PIVOT_FINISH: dict[tuple[LocalState, Outcome], tuple[LocalState, ActualOutcome]] = {
    **STEP_FINISH,
    # The pivot cannot be undone, so this abort was forced by an operator.
    (LocalState.DONE, Outcome.ABORTED): (LocalState.DONE, ActualOutcome.HEURISTIC_COMMIT),
}
FORWARD_FINISH: dict[tuple[LocalState, Outcome], tuple[LocalState, ActualOutcome]] = {
    **PIVOT_FINISH,
    # A step after the pivot runs when the commit is decided.
    (LocalState.IDLE, Outcome.COMMITTED): (LocalState.DONE, ActualOutcome.COMMITTED),
}


def prepare(local: LocalState, body: Vote, *, mode: Mode = Mode.XA) -> tuple[LocalState, Vote]:
    """Return a branch's next state and vote after a prepare request.

    `body` is the vote that the participant's code would give if it ran.
    """
    return (STEP_PREPARE if mode is Mode.SAGA else PREPARE)[local, body]


def finish(
    local: LocalState, outcome: Outcome, *, mode: Mode = Mode.XA, form: Form = Form.PREPARE
) -> tuple[LocalState, ActualOutcome]:
    """Return a branch's next state and actual outcome after a request to commit or roll back.

    `local` is the branch's current state in its participant's database. The actual outcome can
    differ from the requested `outcome`, for example if the branch was already rolled back by hand.
    """
    return finish_table(mode, form)[local, outcome]


def finish_table(
    mode: Mode, form: Form
) -> dict[tuple[LocalState, Outcome], tuple[LocalState, ActualOutcome]]:
    """Return the transition table for committing or rolling back one kind of branch.

    `mode` is the branch's mechanism, such as XA or saga. `form` is its role in the commit protocol.
    The table maps (branch's state, transaction's outcome) to (next state, branch's actual outcome).
    """
    if mode is not Mode.SAGA:
        return FINISH
    return {Form.PIVOT: PIVOT_FINISH, Form.FORWARD: FORWARD_FINISH}.get(form, STEP_FINISH)


@dataclass(frozen=True, slots=True, kw_only=True)
class ModelBranch:
    form: Form = Form.PREPARE
    mode: Mode = Mode.XA
    after: tuple[int, ...] = ()
    vote: Vote | None = None
    actual: ActualOutcome | None = None
    signed: bool = False
    parent: int | None = None
    """The number of the branch whose participant added this branch in a nested transaction."""

    @property
    def votes(self) -> bool:
        """Return whether the decision waits for this branch's vote."""
        return self.form is not Form.FORWARD


@dataclass(frozen=True, slots=True, kw_only=True)
class ModelTransaction:
    """An in-memory model of a transaction's database row, for tests and simulations.

    Branches are numbered from 1, so branch number `seq` is `branches[seq - 1]`.
    """

    branches: tuple[ModelBranch, ...]
    outcome: Outcome | None = None

    @property
    def pending(self) -> int:
        return sum(branch.vote is None and branch.votes for branch in self.branches)

    @property
    def unfinished(self) -> int:
        return sum(branch.actual is None for branch in self.branches)

    @property
    def ended(self) -> bool:
        return self.outcome is not None and self.unfinished == 0


def record_votes(row: ModelTransaction, ballots: tuple[BranchBallot, ...]) -> ModelTransaction:
    """Return the transaction's row with the votes `ballots` and any outcome that they decide.

    A branch that has already voted keeps its first vote.

    Raises IllegalTransition if the branch whose commit decides (`Form.LAST`) commits after an
    abort or while votes are missing.
    """
    branches, voted_no = list(row.branches), False
    for ballot in ballots:
        branch = branches[ballot.seq - 1]
        if branch.vote is not None or branch.actual is not None or not branch.votes:
            continue
        branches[ballot.seq - 1] = replace(
            branch, vote=ballot.vote, actual=ballot.actual, signed=ballot.after_commit
        )
        voted_no = voted_no or ballot.vote is Vote.NO
    counted = replace(row, branches=tuple(branches))
    _guard_commit_by_vote(row, counted, voted_no=voted_no)
    if row.outcome is None and voted_no:
        return _decided(counted, Outcome.ABORTED)
    if row.outcome is None and counted.pending == 0:
        return _decided(counted, Outcome.COMMITTED)
    return counted


def _decided(row: ModelTransaction, outcome: Outcome) -> ModelTransaction:
    """Return the transaction's row with `outcome` set.

    Branches that need no separate commit or rollback for this outcome are marked as finished.
    """
    ended = tuple(
        replace(branch, actual=ActualOutcome(outcome.value))
        if branch.actual is None and _finished_by_decision(row, branch, outcome)
        else branch
        for branch in row.branches
    )
    return replace(row, branches=ended, outcome=outcome)


def _finished_by_decision(row: ModelTransaction, branch: ModelBranch, outcome: Outcome) -> bool:
    if outcome is Outcome.COMMITTED:
        return branch.mode is Mode.SAGA and branch.vote is Vote.YES and not branch.signed
    before = (row.branches[seq - 1].vote for seq in branch.after)
    return branch.vote is None and any(vote not in APPROVING_VOTES for vote in before)


def _guard_commit_by_vote(
    before: ModelTransaction, after: ModelTransaction, *, voted_no: bool
) -> None:
    for old, new in zip(before.branches, after.branches, strict=True):
        voted_now = old.vote is None and new.vote is Vote.YES
        commits = before.outcome is None and after.pending == 0 and not voted_no
        if voted_now and new.form is Form.LAST and not commits:
            raise IllegalTransition(
                "the branch whose commit decides the transaction (the last agent) may not "
                "commit, because the outcome is already set, a vote is missing or a branch "
                f"voted no: {after}"
            )


def enlist(row: ModelTransaction, parent: int, number: int) -> ModelTransaction:
    """Return the transaction's row with `number` new branches, added by a nested transaction.

    `parent` is the branch whose participant opened the nested transaction. The row is unchanged if
    `parent` has already added branches or has voted, or if the outcome is set.

    Because the new branches may vote no, an existing `Form.LAST` or `Form.ONE_PHASE` branch can no
    longer decide the outcome by committing. It becomes an ordinary branch, which prepares first.
    """
    known = any(branch.parent == parent for branch in row.branches)
    if known or row.outcome is not None or row.branches[parent - 1].vote is not None:
        return row
    branches = tuple(
        replace(branch, form=Form.PREPARE) if branch.form in (Form.LAST, Form.ONE_PHASE) else branch
        for branch in row.branches
    )
    return replace(row, branches=(*branches, *[ModelBranch(parent=parent)] * number))


def decide(row: ModelTransaction, outcome: Outcome) -> ModelTransaction:
    """Return the transaction's row with `outcome` set, or unchanged if that is not allowed.

    An outcome is set only once, and a commit requires every vote. The row also stays undecided if
    the only missing vote is from a saga's pivot or from the single branch of a one-phase commit.
    That branch may already have committed, so only its vote can decide.
    """
    if row.outcome is not None:
        return row
    if outcome is Outcome.COMMITTED and row.pending:
        return row
    deciding_forms = (Form.ONE_PHASE, Form.PIVOT)
    if row.pending == 1 and any(b.form in deciding_forms and b.vote is None for b in row.branches):
        return row
    return _decided(row, outcome)


def record_results(row: ModelTransaction, results: tuple[BranchResult, ...]) -> ModelTransaction:
    """Return the transaction's row with `results` recorded, which say how branches finished.

    A branch that already has a result keeps it. Raises IllegalTransition if the transaction is
    undecided.
    """
    if row.outcome is None:
        raise IllegalTransition("a branch cannot be finished before its transaction is decided")
    branches = list(row.branches)
    for result in results:
        branch = branches[result.seq - 1]
        if branch.actual is None:
            branches[result.seq - 1] = replace(branch, actual=result.actual)
    return replace(row, branches=tuple(branches))
