"""Simulated workers of another project (a peer), which cannot read the coordinator's database.

They act only on the outcome and remaining time in each message, and report back by message. This
models how `transactions/execution` handles such messages.
"""

from typing import Any

from coordination.transactions.core.types import ActualOutcome, Outcome, Phase
from coordination.transactions.simulator.engine.branch import BranchLocked
from coordination.transactions.simulator.engine.branch_executor import ClaimedBranch, Steps
from coordination.transactions.simulator.engine.coordinator import (
    Message,
    SimulatedCoordinator,
)
from coordination.transactions.simulator.engine.transition_cache import NO, NO_ABORTED
from coordination.transactions.simulator.processes import ConnectionBroken, SimulatedProcess

REPORT_WORKERS = ("decide a1", "decide a2")


class PeerWorker:
    """A simulated worker of another project, which consumes the messages of one phase."""

    def __init__(self, coordinator: SimulatedCoordinator, name: str) -> None:
        self.coordinator, self.sim = coordinator, coordinator.sim
        self.process = SimulatedProcess(name, self._receive)
        self.sim.processes[name] = self.process

    def _receive(self, message: Message) -> None:
        self.sim.start(self.process, self._attempt(message), message)

    def _attempt(self, message: Message) -> Steps:
        phase, seqs, brief = message
        assert brief is not None
        outcome, left_us = brief
        for seq in seqs:
            try:
                if outcome is not None:
                    yield from self._finish(seq, outcome)
                elif phase is Phase.PREPARE:
                    yield from self._prepare(seq, left_us)
            except BranchLocked, ConnectionBroken:
                return

    def _prepare(self, seq: int, left_us: int) -> Steps:
        # A peer measures the remaining time from the message's arrival, and does not count
        # attempts.
        work = ClaimedBranch(self.coordinator.branches[seq - 1], left_us, 1, self.sim.now_us)
        ballot = yield from self.coordinator.executor.run(work)
        if ballot == NO_ABORTED and not self.coordinator.rules.peer_no_is_final:
            ballot = NO
        self._report(("vote", seq, ballot))

    def _finish(self, seq: int, outcome: Outcome) -> Steps:
        actual = yield from self.coordinator.finish_branch(
            self.coordinator.branches[seq - 1], outcome
        )
        self._report(("result", seq, actual))

    def _report(self, report: tuple[str, int, Any]) -> None:
        label = f"{report[0]} of branch {report[1]}: {report[2]}"
        self.sim.send(self.process.name, REPORT_WORKERS, report, label)


class PeerReportWorker:
    """A simulated worker that records the votes and results that other projects report."""

    def __init__(self, coordinator: SimulatedCoordinator, name: str) -> None:
        self.coordinator, self.sim = coordinator, coordinator.sim
        self.process = SimulatedProcess(name, self._receive)
        self.sim.processes[name] = self.process

    def _receive(self, report: tuple[str, int, Any]) -> None:
        self.sim.start(self.process, self._record(report), report)

    def _record(self, report: tuple[str, int, Any]) -> Steps:
        coordinator, (kind, seq, value) = self.coordinator, report
        if kind == "result":
            assert isinstance(value, ActualOutcome)
            yield from coordinator.execute("branch.ack", coordinator.rows.finish, ((seq, value),))
            return
        decision = yield from coordinator.cast(self.process, ((seq, value),))
        if decision is not None and decision[0] is not None:
            yield from coordinator.advance(self.process, here="a")
