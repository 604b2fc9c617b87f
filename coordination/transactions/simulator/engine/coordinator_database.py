"""Simulates the transaction coordinator's database in memory, for the commit simulator.

It models one transaction's rows, the database's clock, and which writes have reached the disk.

Each method is one atomic statement, and models an SQL function of `CoordinatorStore`.
"""

from collections.abc import Callable
from dataclasses import dataclass

from coordination.transactions.core.engine import EngineEffect
from coordination.transactions.core.types import ActualOutcome, Outcome
from coordination.transactions.simulator.engine.transition_cache import (
    RowFacts,
    TransitionCache,
    VoteBatch,
)
from coordination.transactions.simulator.events import EventKind
from coordination.transactions.simulator.processes import SimulatedServer
from coordination.transactions.simulator.scheduler import Simulation

LEASE_US = (2_000_000, 8_000_000)
RETRY_US = (500_000, 30_000_000)
NEVER_US = 1 << 50
FLUSHED_AFTER_US = 600_000
"""The longest time until an asynchronous commit is on disk: three times PostgreSQL's
`wal_writer_delay`.
"""


@dataclass(frozen=True, slots=True)
class RowSnapshot:
    """A transaction's rows as one process read them. The process may act on them much later."""

    effects: tuple[EngineEffect, ...]
    facts: RowFacts
    left_us: int
    """The time until the deadline. Zero or negative once the deadline has passed."""


class CoordinatorDatabase:
    """The simulated coordinator's database, which holds one transaction's rows and its outcome.

    `TransitionCache` numbers each distinct state of those rows. `row` is the current state's
    number, or -1 before the rows exist. `on_due` is called whenever the time of the next recovery
    attempt changes.
    """

    def __init__(
        self, sim: Simulation, cache: TransitionCache, *, deadline_us: int, continues: bool
    ) -> None:
        self.sim = sim
        self.cache = cache
        self.server = SimulatedServer("rows")
        self.server.on_crash = self._lose_unflushed
        self.server.on_clock_jump = self._notify_sweepers
        sim.servers["rows"] = self.server
        self.row = -1
        self.deadline_us = deadline_us
        self.sweep_delay_us = 2_000_000
        self.continue_due = continues
        self.on_due: Callable[[int], None] = lambda _at_us: None
        self.violation: str | None = None
        """The invariant that an update of the transaction's rows violated, if any."""
        self.attempts = [0] * (len(cache.kinds) + 1)
        self._retry_at_us = [0] * (len(cache.kinds) + 1)
        self._leases = 0
        self._next_us: int | None = None
        self._flushed = (-1, continues)
        self._unflushed_since_us = 0

    @property
    def now_us(self) -> int:
        """The time on this database's clock."""
        return self.sim.now_us + self.server.offset_us

    @property
    def facts(self) -> RowFacts:
        """The transaction's recorded outcome, votes and branch results."""
        return self.cache.facts[self.row]

    @property
    def outcome(self) -> Outcome | None:
        """The transaction's recorded outcome, or None if it is undecided."""
        return self.facts.outcome if self.row >= 0 else None

    @property
    def _flushes_decision(self) -> bool:
        return self.cache.is_register and self.cache.rules.flushes_decision

    @property
    def ended(self) -> bool:
        """Whether the transaction is decided and finished, and any `then=` task has been sent."""
        return self.outcome is not None and not self.facts.unfinished and not self.continue_due

    # Statements

    def begin(self, deadline_us: int) -> bool:
        """Create the transaction's rows. Return False if they already exist."""
        if self.row >= 0:
            return False
        self.deadline_us = self.now_us + deadline_us
        self._transition(self.cache.first, flush=True)
        self._schedule_sweep(min(self.deadline_us, self.now_us + self.sweep_delay_us))
        return True

    def claim(self, seqs: tuple[int, ...]) -> tuple[RowFacts, int, tuple[int, ...]] | None:
        """Record that a worker is starting a new attempt to run the branches numbered `seqs`.

        Return the transaction's state, the time until its deadline, and each branch's attempt
        count. Return None if the transaction has no rows yet.
        """
        if self.row < 0:
            return None
        for seq in seqs:
            self.attempts[seq] += 1
        return self.facts, self.deadline_us - self.now_us, tuple(self.attempts)

    def vote(self, cast: VoteBatch) -> tuple[Outcome | None, bool] | None:
        """Record branches' votes, and return `(outcome, whether this call decided it)`.

        Return None if the transaction has no rows yet. Raises LastAgentRejected if the coordinator
        rejects the vote of the branch whose own commit would decide the transaction (the last
        agent).
        """
        if self.row < 0:
            return None
        previous = self.outcome
        self._transition(self.cache.vote(self.row, cast), flush=self.cache.flushes_votes)
        return self._decision(previous)

    def decide(self, outcome: Outcome) -> tuple[Outcome | None, bool] | None:
        """Propose an outcome; return the recorded outcome and whether this call decided it.

        Return None if the transaction has no rows yet.
        """
        if self.row < 0:
            return None
        previous = self.outcome
        self._transition(self.cache.decide(self.row, outcome), flush=self._flushes_decision)
        return self._decision(previous)

    def _decision(self, previous: Outcome | None) -> tuple[Outcome | None, bool]:
        now = self.outcome
        if previous is None and now is not None:
            self._leases = 0
            if self._flushes_decision:
                self._flush()
            self._schedule_sweep(self.now_us + self.sweep_delay_us)
            if self.sim.tracing:
                self.sim.record_event(EventKind.STATE, "rows", now.value)
        return now, previous is None and now is not None

    def finish(self, results: tuple[tuple[int, ActualOutcome], ...]) -> None:
        """Record the results of finished branches."""
        if self.row < 0:
            return
        if self.outcome is None:
            # In Paxos commit, the row holds only a copy of the outcome. If a crash lost that copy,
            # the results are rejected.
            if self.cache.is_register:
                self.violation = "a branch is recorded as finished before the decision"
                self.sim.changed = True
            return
        row = self.row
        for seq, actual in results:
            row = self.cache.result(row, seq, actual)
        self._transition(row, flush=False)

    def delay(self, seqs: tuple[int, ...], jitter_us: int) -> None:
        """Schedule a retry for branches that could not be finished."""
        for seq in seqs:
            full_us = min(RETRY_US[1], RETRY_US[0] << min(self.attempts[seq], 16))
            wait_us = full_us // 2 + jitter_us % (full_us // 2)
            self._retry_at_us[seq] = self.now_us + (
                wait_us if self.cache.rules.retries else NEVER_US
            )

    def continued(self) -> None:
        """Record that the transaction's `then=` task was sent to the broker."""
        if self.outcome is None and self.cache.is_register:
            self.violation = "the transaction's follow-up task was started before the decision"
        self.continue_due = False
        self._unflushed()
        self.sim.changed = True

    def read_outcome(self) -> Outcome | None:
        """Return the transaction's recorded outcome, or None if it is undecided."""
        return self.outcome

    def lease(self, jitter_us: int) -> bool:
        """Reserve the transaction for the calling sweeper, if a recovery attempt is due.

        Return whether that succeeded. Other sweepers skip the transaction until the lease expires.
        """
        if self.row < 0 or self._next_us is None or self.ended or self._next_us > self.now_us:
            return False
        lease_us = min(LEASE_US[1], LEASE_US[0] << min(self._leases, 16))
        next_us = self.now_us + lease_us * 3 // 4 + jitter_us % (lease_us // 2)
        if self.outcome is None and self.deadline_us > self.now_us:
            next_us = min(next_us, self.deadline_us)
        self._leases += 1
        self._schedule_sweep(next_us)
        return True

    def snapshot(self) -> RowSnapshot | None:
        """Read the transaction's rows as a `RowSnapshot`: its state, and what should be done next.

        Return None if the transaction has no rows yet.
        """
        if self.row < 0:
            return None
        now_us, due = self.now_us, 0
        for seq, at_us in enumerate(self._retry_at_us):
            if at_us <= now_us:
                due |= 1 << seq
        effects = self.cache.effects(
            self.row,
            expired=self.deadline_us <= now_us,
            continue_due=self.continue_due,
            due=due,
        )
        return RowSnapshot(effects, self.facts, self.deadline_us - now_us)

    # Durability

    def _transition(self, row: int, *, flush: bool) -> None:
        if row == self.row:
            return
        old, self.row = self.row, row
        self.sim.changed = True
        if old >= 0:
            violation = self.cache.check_once(
                (old, row), lambda: self._transition_violation(old, row)
            )
            self.violation = self.violation or violation
        if flush:
            self._flush()
        else:
            self._unflushed()

    def _transition_violation(self, old: int, new: int) -> str | None:
        """Return the invariant that an update of the transaction's rows violates, or None."""
        previous, now = self.cache.facts[old], self.cache.facts[new]
        if previous.outcome is not None and now.outcome is not previous.outcome:
            return f"the register went from {previous.outcome} to {now.outcome or 'nothing'}"
        pairs = (("vote", previous.votes, now.votes), ("result", previous.actuals, now.actuals))
        for field_name, before, after in pairs:
            for seq, (one, other) in enumerate(zip(before, after, strict=True), 1):
                if one is not None and other is not one:
                    return f"branch {seq}: its {field_name} went from {one} to {other or 'nothing'}"
        return None

    def _flush(self) -> None:
        self._flushed = (self.row, self.continue_due)

    def _unflushed(self) -> None:
        self._unflushed_since_us = self.sim.now_us

    def _lose_unflushed(self) -> None:
        row, continues = self._flushed
        if self.sim.now_us - self._unflushed_since_us >= FLUSHED_AFTER_US:
            self._flush()
            return
        if row < 0 <= self.row:
            return  # `begin` is always flushed
        lost = self.row != row and self.outcome is not self.cache.facts[row].outcome
        if lost and self.cache.is_register:
            self.violation = f"a database crash lost the outcome {self.outcome}"
        self.row, self.continue_due = row, continues
        self.sim.changed = True
        self._notify_sweepers()

    def _schedule_sweep(self, at_us: int) -> None:
        self._next_us = at_us
        self._notify_sweepers()

    @property
    def due_us(self) -> int | None:
        """The simulation time at which a sweeper should next try to recover the transaction.

        None if no attempt is scheduled, for example because the transaction has finished.
        """
        if self._next_us is None or self.row < 0 or self.ended:
            return None
        return self._next_us - self.server.offset_us

    def _notify_sweepers(self) -> None:
        if (due_us := self.due_us) is not None:
            self.on_due(due_us)
