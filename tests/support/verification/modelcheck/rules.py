"""The rules of the model: the real engine and state machines, and flags for the handlers.

Each mutant overrides one of them. Every use is recorded, so that a test can check which table
entries and effects were reached.
"""

from coordination.transactions.core import engine, state_machines
from coordination.transactions.core.state_machines import LocalState, ModelBranch, ModelTransaction
from coordination.transactions.core.types import (
    ActualOutcome,
    BranchBallot,
    BranchResult,
    BranchSnapshot,
    Mode,
    Outcome,
    Phase,
    Protocol,
    TransactionSnapshot,
    Vote,
)
from tests.support.verification.modelcheck.world import (
    CONTINUE,
    FINISH,
    PREPARE,
    Branch,
    Kind,
    State,
)

BALLOTS: dict[str, tuple[Vote, ActualOutcome | None]] = {
    "yes": (Vote.YES, None),
    "yes, committed": (Vote.YES, ActualOutcome.COMMITTED),
    "no": (Vote.NO, None),
    "no, aborted": (Vote.NO, ActualOutcome.ABORTED),
    "read only": (Vote.READ_ONLY, ActualOutcome.READ_ONLY),
}


class Rules:
    """The correct rules. Mutants change the flags."""

    orphan_sweep = True
    writes_tombstone = True
    """An abort leaves a tombstone."""
    prepares_before_vote = True
    waits_for_register = True
    """A prepared participant never commits or rolls back before it learns the outcome."""
    reads_register_back = True
    """The caller is given the register's outcome, not the proposed one."""
    reports_after_vote = True
    finishes_before_ack = True
    tombstone_before_no = True
    """A tcc or one-phase branch writes a tombstone before it votes no."""
    looks_before_no = True
    """Before voting no after too many attempts, a branch checks whether an earlier attempt
    committed.
    """
    knows_participant = True
    """A worker never votes for a tcc or one-phase participant that it does not have."""
    cancels_skipped_branches = True
    """A tcc branch that the caller skipped still gets a cancel, which writes its tombstone."""
    sends_last_early = False
    gives_up = True
    tombstone_on_empty_compensation = True
    """Compensating a step that never ran also leaves a tombstone."""
    ends_overtaken = False
    """Bug: a saga's late prepare message finishes its step out of order."""
    ordered = False
    """Whether the explored transaction is a saga."""
    frozen = True
    """Whether branches are independent after the decision, and so can be explored one by one."""

    def __init__(self) -> None:
        self.prepared: set[tuple[LocalState, Vote]] = set()
        self.finished: set[tuple[LocalState, Outcome]] = set()
        self.steps_prepared: set[tuple[LocalState, Vote]] = set()
        self.steps_finished: set[tuple[Kind, LocalState, Outcome]] = set()
        self.effects: set[str] = set()
        self._demands: dict[object, tuple[list[str], set[str]]] = {}
        self._effects: dict[object, tuple[engine.EngineEffect, ...]] = {}
        self._votes: dict[object, ModelTransaction | None] = {}
        self._results: dict[object, ModelTransaction] = {}
        self._decisions: dict[object, ModelTransaction] = {}

    def prepare(self, local: LocalState, body: Vote, kind: Kind) -> tuple[LocalState, Vote]:
        (self.steps_prepared if kind.mode is Mode.SAGA else self.prepared).add((local, body))
        return state_machines.prepare(local, body, mode=kind.mode)

    def finish(
        self, local: LocalState, outcome: Outcome, kind: Kind
    ) -> tuple[LocalState, ActualOutcome]:
        if kind.mode is Mode.SAGA:
            self.steps_finished.add((kind, local, outcome))
        else:
            self.finished.add((local, outcome))
        return state_machines.finish(local, outcome, mode=kind.mode, form=kind.form)

    def record_votes(
        self, row: ModelTransaction, ballots: tuple[BranchBallot, ...]
    ) -> ModelTransaction:
        return state_machines.record_votes(row, ballots)

    def decide(self, row: ModelTransaction, outcome: Outcome) -> ModelTransaction:
        return state_machines.decide(row, outcome)

    def record_results(
        self, row: ModelTransaction, results: tuple[BranchResult, ...]
    ) -> ModelTransaction:
        return state_machines.record_results(row, results)

    def step(self, snapshot: TransactionSnapshot) -> tuple[engine.EngineEffect, ...]:
        return engine.step(snapshot)

    # Memoized queries

    def effects_of(self, state: State, *, expired: bool) -> tuple[engine.EngineEffect, ...]:
        """Return the actions that a coordinator would take if it read the transaction now."""
        key = (state.outcome, state.then, expired, rows(state.branches))
        if key not in self._effects:
            effects = self.step(snapshot_of(state, expired=expired))
            waiting = self.step(snapshot_of(state, expired=expired, due=False))
            # A retry delay only removes sends, so late messages already cover it.
            assert set(waiting) <= set(effects), (waiting, effects)
            self.effects |= {_name(effect, state) for effect in effects} or {"nothing"}
            self._effects[key] = effects
        return self._effects[key]

    def demands(self, state: State) -> tuple[list[str], set[str]]:
        """Return the messages that a coordinator would send to each branch, and its proposals."""
        key = (state.outcome, state.then, rows(state.branches))
        if key not in self._demands:
            sent, proposals = [""] * len(state.branches), set[str]()
            for expired in (False, True):
                for effect in self.effects_of(state, expired=expired):
                    if isinstance(effect, engine.Decide):
                        proposals.add(effect.outcome)
                    elif isinstance(effect, engine.StartContinuation):
                        proposals.add(CONTINUE)
                    else:
                        message = PREPARE if effect.phase is Phase.PREPARE else FINISH
                        sent[effect.seq - 1] = "".join({*sent[effect.seq - 1], message})
            self._demands[key] = sent, proposals
        return self._demands[key]

    def results(self, state: State, result: BranchResult) -> ModelTransaction:
        """Return the coordinator's rows after a branch's result is recorded."""
        key = (state.outcome, rows(state.branches), result)
        if key not in self._results:
            self._results[key] = self.record_results(row_of(state), (result,))
        return self._results[key]

    def decisions(self, state: State, outcome: Outcome) -> ModelTransaction:
        """Return the coordinator's rows after an outcome is proposed."""
        key = (state.outcome, rows(state.branches), outcome)
        if key not in self._decisions:
            self._decisions[key] = self.decide(row_of(state), outcome)
        return self._decisions[key]

    def votes(self, state: State, ballots: tuple[tuple[int, str], ...]) -> ModelTransaction | None:
        """Return the coordinator's rows after these votes, or None if they are not allowed.

        Each vote is a pair of a branch index and a key of BALLOTS.
        """
        key = (state.outcome, rows(state.branches), ballots)
        if key not in self._votes:
            cast = tuple(
                BranchBallot(seq=index + 1, vote=BALLOTS[kind][0], actual=BALLOTS[kind][1])
                for index, kind in ballots
            )
            try:
                self._votes[key] = self.record_votes(row_of(state), cast)
            except state_machines.IllegalTransition:
                self._votes[key] = None
        return self._votes[key]


def _name(effect: engine.EngineEffect, state: State) -> str:
    if isinstance(effect, engine.Decide):
        missing = any(b.vote == "" for b in state.branches if b.kind is not Kind.FORWARD)
        return f"decide {effect.outcome}, votes {'missing' if missing else 'complete'}"
    if isinstance(effect, engine.SendPhase):
        return f"send {effect.phase} to {state.branches[effect.seq - 1].kind}"
    return "continue"


def rows(branches: tuple[Branch, ...]) -> tuple[tuple[Kind, str, str], ...]:
    """Return each branch's kind, vote and result, as the coordinator has recorded them."""
    return tuple([(branch.kind, branch.vote, branch.actual) for branch in branches])


def row_of(state: State) -> ModelTransaction:
    """Convert a model state to the `ModelTransaction` that the reference state machine uses."""
    branches = tuple(
        ModelBranch(
            form=branch.kind.form,
            mode=branch.kind.mode,
            after=branch.after or (),
            vote=Vote(branch.vote) if branch.vote else None,
            actual=ActualOutcome(branch.actual) if branch.actual else None,
        )
        for branch in state.branches
    )
    return ModelTransaction(
        branches=branches, outcome=Outcome(state.outcome) if state.outcome else None
    )


def snapshot_of(state: State, *, expired: bool, due: bool = True) -> TransactionSnapshot:
    """Convert a model state to the `TransactionSnapshot` that the engine reads."""
    row = row_of(state)
    branches = tuple(
        BranchSnapshot(
            seq=index + 1,
            participant=f"participant {index + 1}",
            node="node",
            using="",
            mode=state.branches[index].kind.mode,
            form=branch.form,
            vote=branch.vote,
            actual=branch.actual,
            after=branch.after,
            due=due,
        )
        for index, branch in enumerate(row.branches)
    )
    return TransactionSnapshot(
        gid="g",
        protocol=Protocol.TWO_PHASE if state.branches[0].after is None else Protocol.SAGA,
        outcome=row.outcome,
        expired=expired,
        ended=row.ended and state.then != "due",
        continue_due=state.then == "due",
        branches=branches,
    )


def with_row(state: State, row: ModelTransaction) -> State:
    """Return the model state with the outcome, votes and results of `row`."""
    branches = tuple(
        [
            branch
            if (new.vote or "") == branch.vote and (new.actual or "") == branch.actual
            else branch._replace(vote=new.vote or "", actual=new.actual or "")
            for branch, new in zip(state.branches, row.branches, strict=True)
        ]
    )
    return state._replace(outcome=row.outcome or "", branches=branches)
