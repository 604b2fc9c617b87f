"""Models the processes that take part in a distributed transaction, for the commit simulator.

They are the caller, the workers, the sweepers (which resume stalled transactions) and an operator
who aborts the transaction.
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from coordination.transactions.core.state_machines import LocalState
from coordination.transactions.core.types import Mode, Outcome, Phase
from coordination.transactions.simulator.engine.branch import BranchLocked, SimulatedBranch
from coordination.transactions.simulator.engine.branch_executor import ClaimedBranch, Steps
from coordination.transactions.simulator.engine.coordinator import (
    PEER,
    Message,
    SimulatedCoordinator,
)
from coordination.transactions.simulator.engine.coordinator_database import RowSnapshot
from coordination.transactions.simulator.events import EventKind
from coordination.transactions.simulator.processes import ConnectionBroken, SimulatedProcess

ROW_WAITS_US = (2_000, 50_000, 100_000)
"""The pauses between retries when a message arrives before its transaction's rows exist."""
POLL_US = 1_000_000
ORPHANS_EVERY_US = 5_000_000
ORPHAN_AGE_US = 10_000_000


class SimulatedCaller:
    """The simulated process that starts the transaction and waits for its outcome.

    It runs the `inline` branches itself. With `redelivered`, the caller is a task that the broker
    delivers again after a crash. Otherwise a crashed caller does not resume.
    """

    def __init__(
        self,
        coordinator: SimulatedCoordinator,
        *,
        inline: Sequence[int],
        remote: Sequence[int],
        deadline_us: int,
        redelivered: bool,
    ) -> None:
        self.coordinator, self.sim = coordinator, coordinator.sim
        self.inline, self.remote = inline, remote
        self.deadline_us = deadline_us
        self.redelivered = redelivered
        self.reported: list[Outcome] = []
        self.process = SimulatedProcess("caller", self._receive, buffers_messages=redelivered)
        self.sim.processes["caller"] = self.process

    def begin(self) -> None:
        """Start the transaction."""
        message = "begin" if self.redelivered else None
        self.sim.start(self.process, self._submit(), message)

    def _receive(self, message: Any) -> None:
        if message == "begin":
            self.begin()
        elif isinstance(message, Outcome):
            self._learn(message)

    def _learn(self, outcome: Outcome) -> None:
        self.reported.append(outcome)
        self.sim.changed = True
        if self.sim.tracing:
            self.sim.record_event(EventKind.NOTIFIED, "caller", f"learns the outcome: {outcome}")

    def _submit(self) -> Steps:
        coordinator, rules = self.coordinator, self.coordinator.rules
        rows, process = coordinator.rows, self.process
        local_seqs = [seq for seq in self.remote if coordinator.nodes[seq - 1] != PEER]
        peers = [seq for seq in self.remote if coordinator.nodes[seq - 1] == PEER]
        early = self.sim.rng.percent(50)
        if early:
            coordinator.send_first(
                process, local_seqs, self.deadline_us
            )  # may arrive before the rows exist
        if rules.begins_before_prepare:
            yield from coordinator.execute("tx.begin", rows.begin, self.deadline_us)
        coordinator.send_first(process, peers if early else self.remote, self.deadline_us)
        if self.inline:
            with suppress(
                BranchLocked, ConnectionBroken
            ):  # the transaction continues without its caller
                yield from self._run_inline()
        yield from self._wait()

    def _run_inline(self) -> Steps:
        coordinator = self.coordinator
        works = [
            ClaimedBranch(coordinator.branches[seq - 1], self.deadline_us, 1, self.sim.now_us)
            for seq in self.inline
        ]
        decision = yield from coordinator.run_inline(self.process, works)
        if decision is not None and decision[0] is not None:
            self._learn(decision[0])

    def _wait(self) -> Steps:
        until_us = self.sim.now_us + self.deadline_us + 2 * POLL_US
        while not self.reported and self.sim.now_us < until_us:
            yield POLL_US
            if self.reported:
                return
            try:
                outcome = yield (
                    self.coordinator.rows.server,
                    "tx.outcome",
                    self.coordinator.rows.read_outcome,
                    (),
                )
            except ConnectionBroken:
                continue
            if outcome is not None:
                self._learn(outcome)
        if not self.reported and self.coordinator.rules.unknown_is_aborted:
            self._learn(Outcome.ABORTED)


class SimulatedWorker:
    """A simulated worker that consumes one service's messages for one phase, such as prepare."""

    def __init__(self, coordinator: SimulatedCoordinator, name: str, node: str) -> None:
        self.coordinator, self.sim, self.node = coordinator, coordinator.sim, node
        self.process = SimulatedProcess(name, self._receive)
        self.sim.processes[name] = self.process

    def _receive(self, message: Message) -> None:
        self.sim.start(self.process, self._attempt(message), message)

    def _attempt(self, message: Message) -> Steps:
        coordinator, (phase, seqs, _) = self.coordinator, message
        claimed = yield from coordinator.execute("branch.claim", coordinator.rows.claim, seqs)
        for pause_us in ROW_WAITS_US:
            if claimed is not None:
                break
            yield pause_us
            claimed = yield from coordinator.execute("branch.claim", coordinator.rows.claim, seqs)
        if claimed is None:
            return
        facts, left_us, attempts = claimed
        if facts.outcome is not None:
            if phase is Phase.PREPARE and not coordinator.finishes_on_late_prepare:
                return
            unfinished = [seq for seq in seqs if facts.actuals[seq - 1] is None]
            if unfinished:
                yield from coordinator.finish_here(
                    self.process, unfinished, facts.outcome, self.node
                )
            return
        if phase is not Phase.PREPARE:
            yield from coordinator.precommit_here(self.process, phase, seqs, self.node)
            return
        works = [
            ClaimedBranch(coordinator.branches[seq - 1], left_us, attempts[seq], self.sim.now_us)
            for seq in seqs
            if facts.votes[seq - 1] is None
        ]
        if works:
            yield from coordinator.prepare_here(self.process, works, self.node)


class SimulatedSweeper:
    """A simulated sweeper: the recovery process that resumes overdue transactions.

    It also finishes branches that were left prepared, and its clock may be wrong. It polls only
    when a transaction may need recovery, because any other poll would change nothing.
    """

    def __init__(self, coordinator: SimulatedCoordinator, number: int, idle_us: int) -> None:
        self.coordinator, self.sim, self._idle_us = coordinator, coordinator.sim, idle_us
        self.name = f"sweeper {number}"
        self.process = SimulatedProcess(self.name, _ignore, buffers_messages=False)
        self.process.boot = self._booted
        self.sim.processes[self.name] = self.process
        self._next_us: int | None = None
        self._orphans_armed = False

    def on_due(self, due_us: int) -> None:
        """Schedule this sweeper's next poll for shortly after `due_us`, when recovery is due."""
        at_us = max(due_us, self.sim.now_us) + self.sim.rng.below(self._idle_us)
        if self._next_us is None or at_us < self._next_us or self._next_us <= self.sim.now_us:
            self._next_us = at_us
            self.sim.at(at_us, self._poll, at_us)

    def on_prepared(self, branch: SimulatedBranch) -> None:
        """Schedule a later check that this newly prepared branch has not been left unfinished."""
        if not self._orphans_armed and self.coordinator.rules.orphan_sweep:
            self._orphans_armed = True
            prepared_us = branch.prepared_at_us - branch.server.offset_us
            wait_us = ORPHAN_AGE_US + self.sim.rng.below(ORPHANS_EVERY_US)
            self.sim.at(max(prepared_us + wait_us, self.sim.now_us), self._check_for_orphans)

    def _booted(self) -> None:
        self._next_us = None
        self._rearm()

    def _rearm(self) -> None:
        due_us = self.coordinator.rows.due_us
        if due_us is not None:
            self.on_due(due_us)

    def _poll(self, at_us: int) -> None:
        if at_us == self._next_us and self.process.up:
            self._next_us = None
            self.sim.start(self.process, self._sweep())

    def _sweep(self) -> Steps:
        coordinator = self.coordinator
        share = self.sim.rng.below(1 << 40)
        try:
            leased = yield from coordinator.execute("sweep.lease", coordinator.rows.lease, share)
            if leased:
                yield from coordinator.advance(self.process)
        except ConnectionBroken:
            yield self._idle_us
        self._rearm()

    def _check_for_orphans(self) -> None:
        self._orphans_armed = False
        branches = zip(self.coordinator.branches, self.coordinator.nodes, strict=True)
        prepared = [branch for branch, node in branches if _is_prepared_xa(branch) and node != PEER]
        if prepared:
            if self.process.up:
                self.sim.start(self.process, self._sweep_orphans(prepared))
            self._orphans_armed = True
            self.sim.at(self.sim.now_us + ORPHANS_EVERY_US, self._check_for_orphans)

    def _sweep_orphans(self, prepared: Sequence[SimulatedBranch]) -> Steps:
        coordinator = self.coordinator
        for branch in prepared:
            inspect = (branch.server, "orphan.inspect", branch.is_left_prepared, (ORPHAN_AGE_US,))
            if not (yield inspect):
                continue
            try:
                view: RowSnapshot | None = yield from coordinator.execute(
                    "tx.snapshot", coordinator.rows.snapshot
                )
            except ConnectionBroken:
                yield from coordinator.finish_without_rows(branch)
                continue
            if view is None:
                continue
            outcome = view.facts.outcome
            if outcome is None and not coordinator.rules.orphans_need_outcome:
                outcome = Outcome.ABORTED
            if not (yield inspect) or outcome is None:
                continue
            try:
                if view.facts.actuals[branch.seq - 1] is None:
                    yield from coordinator.finish_branches([branch.seq], outcome)
                else:
                    yield from coordinator.finish_locally(branch, outcome)
            except BranchLocked, ConnectionBroken:
                continue


class SimulatedOperator:
    """An operator who can request an abort at any time."""

    def __init__(self, coordinator: SimulatedCoordinator) -> None:
        self.coordinator, self.sim = coordinator, coordinator.sim
        self.process = SimulatedProcess("operator", _ignore, buffers_messages=False)
        self.sim.processes["operator"] = self.process

    def cancel(self) -> None:
        """Request an abort. If the abort becomes the outcome, start rolling back the branches."""
        self.sim.start(self.process, self._cancel())

    def _cancel(self) -> Steps:
        decision = yield from self.coordinator.decide(self.process, Outcome.ABORTED)
        if decision is not None and decision[1]:
            yield from self.coordinator.advance(self.process)


def _is_prepared_xa(branch: SimulatedBranch) -> bool:
    return branch.local is LocalState.PREPARED and branch.kind.mode is Mode.XA


def _ignore(_message: Any) -> None:
    """Do nothing. This is the message handler of simulated processes that expect no messages."""
