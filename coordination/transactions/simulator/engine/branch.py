"""The simulated state of a branch (one participant's part of a transaction) in its database.

Prepared and committed work survives a crash. Work in progress is lost, and so is the lock that
stops two attempts from running the branch at once. An aborted branch gets a marker (a tombstone),
so that a late prepare request cannot run it.
"""

from coordination.transactions.core.state_machines import LocalState
from coordination.transactions.core.types import ActualOutcome, Form, Mode, Outcome, Vote
from coordination.transactions.simulator.engine.rules import EngineRules
from coordination.transactions.simulator.engine.transaction_shapes import BranchKind
from coordination.transactions.simulator.engine.transition_cache import (
    NO_ABORTED,
    READ_ONLY,
    YES,
    YES_COMMITTED,
)
from coordination.transactions.simulator.events import EventKind
from coordination.transactions.simulator.processes import (
    ConnectionBroken,
    SimulatedServer,
    SimulatedTask,
)
from coordination.transactions.simulator.scheduler import Simulation

STATE_NUMBERS = {local: number for number, local in enumerate(LocalState)}


class BranchLocked(Exception):
    """Another attempt to run the same transaction branch holds that branch's lock."""


class SimulatedBranch:
    """One participant's part of a simulated money transfer, as stored in its database.

    `amount` is the money that the branch moves, and `applied` counts how often it was committed.
    """

    __slots__ = (
        "_generation",
        "_holder",
        "amount",
        "applied",
        "body",
        "finished_manually",
        "has_after_commit_task",
        "has_tombstone",
        "kind",
        "label",
        "local",
        "no_vote_percent",
        "prepared_at_us",
        "rules",
        "seq",
        "server",
        "sim",
        "state_code",
        "violation",
        "was_orphan",
    )

    def __init__(
        self,
        sim: Simulation,
        rules: EngineRules,
        seq: int,
        kind: BranchKind,
        server: SimulatedServer,
    ) -> None:
        self.sim, self.rules = sim, rules
        self.seq, self.kind, self.server = seq, kind, server
        self.label = f"branch {seq}"
        self.local = LocalState.IDLE
        self.amount = 0
        self.applied = 0
        self.body = Vote.YES
        """The vote that the participant's code normally gives. It votes no instead in
        `no_vote_percent` percent of its attempts.
        """
        self.no_vote_percent = 0
        self.has_tombstone = False
        self.finished_manually = False
        """Whether an operator finished the branch manually."""
        self.was_orphan = False
        """Whether an operator finished the branch by hand without the coordinator being able to
        notice.

        This happens if a late attempt prepares the branch after the coordinator has recorded it as
        finished. Only the auditor can then detect the operator's action, from the row that proves
        whether the branch committed (the witness row).
        """
        self.violation: str | None = None
        self.prepared_at_us = 0
        self.has_after_commit_task = False
        """Whether the participant's code schedules a task to run after its commit."""
        self.state_code = 0
        """The branch's state as one number, which encodes every field that the invariant checks
        read.
        """
        self._holder: SimulatedTask | None = None
        self._generation = 0

    # Sessions

    @property
    def is_locked(self) -> bool:
        """Whether an attempt that is still alive holds the branch's lock."""
        holder = self._holder
        if holder is None or not self.rules.takes_branch_lock:
            return False
        if holder.gone or self._generation != self.server.generation:
            self._holder = None
            return False
        return True

    def enter(self) -> LocalState:
        """Begin an attempt to run the branch, and return the state that earlier attempts left.

        If the branch has not run yet, acquire its lock. Raises BranchLocked if another attempt
        holds the lock.
        """
        known = self.rules.recorded_state(self.local)
        if known is LocalState.IDLE:
            if self.is_locked:
                raise BranchLocked
            self._holder, self._generation = self.sim.current, self.server.generation
        return known

    def roll_back(self) -> None:
        """Roll back the participant's unprepared work, and release the branch's lock."""
        if self._holder is self.sim.current:
            self._holder = None

    def require_session(self) -> None:
        """Check that the simulated database session is still alive, then release the branch's lock.

        This is called after the participant's code has run. Raises ConnectionBroken if the session
        was lost while that code ran.
        """
        # A database crash or a broken connection ends the session.
        is_alive = self._holder is self.sim.current and self._generation == self.server.generation
        if not is_alive and self.rules.takes_branch_lock:
            raise ConnectionBroken
        self._holder = None

    # Statements

    def prepare(self, body: Vote) -> str:
        """Prepare the participant's work and return the branch's vote.

        `body` is the vote that the participant's code gave. Raises ConnectionBroken.
        """
        self.require_session()
        return self.prepare_in_session(body)

    def prepare_in_session(self, body: Vote) -> str:
        """Prepare the participant's work and return the branch's vote, without a connection check.

        `body` is the vote that the participant's code gave. Unlike `prepare`, this assumes that the
        simulated database session is still alive.
        """
        ran = self.local is LocalState.IDLE
        after, vote = self.rules.prepare(self.kind, self.local, body)
        if vote is Vote.READ_ONLY:
            return READ_ONLY
        if vote is Vote.NO:
            return NO_ABORTED
        if (ran or after is not self.local) and self.has_tombstone:
            self.violation = "the participant ran although its branch was already marked as aborted"
        self._set_state(after)
        return YES

    def commit(self, body: Vote) -> str:
        """Commit the participant's work without preparing it first, and return the branch's vote.

        `body` is the vote that the participant's code gave. Raises ConnectionBroken.
        """
        self.require_session()
        return self.commit_in_session(body)

    def commit_in_session(self, body: Vote) -> str:
        """Commit the participant's work at once and return its vote, without a connection check.

        `body` is the vote that the participant's code gave; only a yes commits. Unlike `commit`,
        this assumes that the simulated database session is still alive.
        """
        ballot = self.prepare_in_session(body)
        if ballot != YES:
            return ballot
        self._apply(self.rules.finish(self.kind, self.local, Outcome.COMMITTED)[0])
        return YES if self.has_after_commit_task else YES_COMMITTED

    def is_prepared(self) -> bool:
        """Return whether the branch is prepared and not yet finished."""
        return self.local is LocalState.PREPARED

    def is_left_prepared(self, age_us: int) -> bool:
        """Return whether the branch is still prepared, and has been for at least `age_us`.

        The time is measured by the clock of the branch's database.
        """
        now_us = self.sim.now_us + self.server.offset_us
        return self.local is LocalState.PREPARED and now_us - self.prepared_at_us >= age_us

    def write_tombstone(self) -> LocalState:
        """Mark a branch that has not run as aborted, so that it never runs. Return its state.

        Raises BranchLocked.
        """
        if self.is_locked or (self.local is LocalState.PREPARED and self.kind.mode is Mode.XA):
            raise BranchLocked
        if self.local is LocalState.IDLE:
            self._set_tombstone()
        return self.local

    def finish(self, outcome: Outcome) -> ActualOutcome | None:
        """Commit or roll back the branch and return how it finished.

        Rolling back a prepared database (XA) transaction takes two steps. In that case return None:
        the caller must then call `tombstone_after_rollback` to mark the branch as aborted. Raises
        BranchLocked while the participant's code is running.
        """
        if outcome is Outcome.ABORTED and self._in_two_steps and self.local is LocalState.PREPARED:
            self._set_state(LocalState.IDLE)
            return None
        if self.is_locked and self.local is LocalState.IDLE:
            raise BranchLocked
        return self._finish(outcome)

    def tombstone_after_rollback(self) -> ActualOutcome:
        """Mark a rolled-back branch as aborted, so that it never runs again. Raises
        BranchLocked.
        """
        if self.is_locked or self.local is LocalState.PREPARED:
            raise BranchLocked
        return self._finish(Outcome.ABORTED)

    @property
    def _in_two_steps(self) -> bool:
        return self.kind.mode is Mode.XA

    def _finish(self, outcome: Outcome) -> ActualOutcome:
        local, actual = self.rules.finish(self.kind, self.local, outcome)
        confirmed = self.local is LocalState.COMMITTED and self.rules.confirms_once
        if local is LocalState.COMMITTED and not confirmed:
            self._apply(local)
        elif local is LocalState.TOMBSTONE:
            self._set_tombstone()
        elif local is not self.local:
            self._set_state(local)
        return actual

    # Manual intervention and deliberate bugs

    def finish_manually(self, *, commit: bool) -> bool:
        """Commit or roll back the prepared branch by hand, as a database operator could.

        Return False, and do nothing, unless the branch is a prepared database (XA) transaction.
        """
        if self.local is not LocalState.PREPARED or self.kind.mode is not Mode.XA:
            return False
        self.finished_manually = True
        if commit:
            self._apply(LocalState.COMMITTED)
        else:
            self._set_state(LocalState.IDLE)
        return True

    def presume_abort(self) -> None:
        """Roll back a prepared branch before the outcome is known.

        This is a deliberate bug, which tests enable to check that the simulator detects it.
        """
        if self.local is LocalState.PREPARED:
            self._set_state(LocalState.IDLE)

    # State

    def _apply(self, local: LocalState) -> None:
        self.applied += 1
        if self.applied > 1:
            self.violation = "the participant's work was applied twice"
        self._set_state(local)

    def _set_tombstone(self) -> None:
        self.has_tombstone = True
        self._set_state(LocalState.TOMBSTONE if self.rules.writes_tombstone else LocalState.IDLE)

    def _set_state(self, local: LocalState) -> None:
        if local is LocalState.PREPARED and self.local is not LocalState.PREPARED:
            self.prepared_at_us = self.sim.now_us + self.server.offset_us
        if self.sim.tracing and local is not self.local:
            self.sim.record_event(EventKind.STATE, self.label, local.value)
        self.local = local
        self.state_code = (
            STATE_NUMBERS[local]
            + 8 * min(self.applied, 2)
            + 32 * self.finished_manually
            + (64 if self.violation is not None else 0)
        )
        self.sim.changed = True

    @property
    def commits_alone(self) -> bool:
        """Whether this is the single branch of a one-phase commit.

        Such a branch commits before the transaction's outcome is written.
        """
        return self.kind.form is Form.ONE_PHASE
