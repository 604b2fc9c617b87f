"""Builds a simulated distributed transaction, its databases and processes from a random seed."""

from collections.abc import Hashable

from coordination.transactions.core.state_machines import LocalState
from coordination.transactions.core.types import Form, Mode, Outcome, Phase, Vote
from coordination.transactions.simulator.engine.actors import (
    SimulatedCaller,
    SimulatedOperator,
    SimulatedSweeper,
    SimulatedWorker,
)
from coordination.transactions.simulator.engine.branch import SimulatedBranch
from coordination.transactions.simulator.engine.broker import SimulatedBroker
from coordination.transactions.simulator.engine.coordinator import (
    PEER,
    WORKERS,
    SimulatedCoordinator,
)
from coordination.transactions.simulator.engine.coordinator_database import CoordinatorDatabase
from coordination.transactions.simulator.engine.invariants import final_violation, state_violation
from coordination.transactions.simulator.engine.peers import (
    REPORT_WORKERS,
    PeerReportWorker,
    PeerWorker,
)
from coordination.transactions.simulator.engine.transaction_shapes import BranchKind
from coordination.transactions.simulator.engine.transition_cache import RowFacts, TransitionCache
from coordination.transactions.simulator.processes import SimulatedServer
from coordination.transactions.simulator.rng import SeededRandom
from coordination.transactions.simulator.scheduler import Simulation

DEADLINES_US = (100_000, 2_000_000, 10_000_000)
SWEEP_DELAYS_US = (10_000, 50_000, 2_000_000)
"""Possible values of the `PATIENCE` setting: how long the sweeper waits for a transaction's workers
before it resends a message.
"""
IDLE_US = (5_000, 5_000, 500_000)
"""How long a sweeper pauses after finding nothing to do. Each run picks one of these values."""
NO_VOTE_PERCENTS = (0, 3, 40, 60)


class EngineWorld:
    """One simulated transaction, with its databases and processes, run by the real engine.

    A subclass for another commit protocol can override:

    - `coordinator_class`: how votes are recorded, the outcome is decided and messages are sent.
    - `branch_class` and `database_class`: the state of a branch and of the coordinator's rows.
    - `check_state`: the invariants.
    - `outcome` and `external_state`: if the outcome is stored outside the coordinator's database.
    """

    phases: tuple[Phase, ...] = (Phase.PREPARE, Phase.FINISH)
    """The protocol phases (such as prepare and finish) for which simulated workers are created."""

    coordinator_class: type[SimulatedCoordinator] = SimulatedCoordinator
    branch_class: type[SimulatedBranch] = SimulatedBranch
    database_class: type[CoordinatorDatabase] = CoordinatorDatabase

    def __init__(
        self,
        sim: Simulation,
        rng: SeededRandom,
        cache: TransitionCache,
        *,
        inline: bool,
        peers: bool = False,
    ) -> None:
        self.sim, self.cache, self.rules = sim, cache, cache.rules
        deadline_us = rng.pick(DEADLINES_US)
        self.continues = rng.percent(20)
        rows = self.rows = self.database_class(
            sim, cache, deadline_us=deadline_us, continues=self.continues
        )
        self.broker = SimulatedBroker(sim)
        rows.sweep_delay_us = rng.pick(SWEEP_DELAYS_US)
        self.branches = [
            self.branch_class(sim, cache.rules, seq, kind, self._server_for(seq, kind))
            for seq, kind in enumerate(cache.kinds, 1)
        ]
        self._draw_work(rng)
        two_nodes = rng.percent(40)
        nodes = ["b" if two_nodes and seq % 2 else "a" for seq in range(len(self.branches))]
        if peers:
            nodes = [PEER if rng.percent(60) else node for node in nodes]
        coordinator = self.coordinator_class(
            sim, cache.rules, rows, self.broker, self.branches, nodes, bundled=rng.percent(60)
        )
        seqs = list(range(1, len(self.branches) + 1))
        local_seqs = [seq for seq in seqs if nodes[seq - 1] != PEER]
        inline_seqs = local_seqs if inline else [seq for seq in local_seqs if rng.percent(35)]
        self.caller = SimulatedCaller(
            coordinator,
            inline=inline_seqs,
            remote=[seq for seq in seqs if seq not in inline_seqs],
            deadline_us=deadline_us,
            redelivered=rng.percent(40),
        )
        for node in sorted(set(nodes)):
            for phase in self.phases:
                for name in WORKERS[phase, node]:
                    if node == PEER:
                        PeerWorker(coordinator, name)
                    else:
                        SimulatedWorker(coordinator, name, node)
        if PEER in nodes:
            for name in REPORT_WORKERS:
                PeerReportWorker(coordinator, name)
        idle_us = rng.pick(IDLE_US)
        self.sweepers = [SimulatedSweeper(coordinator, number, idle_us) for number in (1, 2)]
        rows.on_due = self._on_due
        self._begin(rng, coordinator)

    def _server_for(self, seq: int, kind: BranchKind) -> SimulatedServer:
        if kind.form is Form.LAST:
            return self.rows.server
        server = SimulatedServer(f"database {seq}")
        self.sim.servers[server.name] = server
        return server

    def _draw_work(self, rng: SeededRandom) -> None:
        writers = []
        no_vote_percent, has_tasks = rng.pick(NO_VOTE_PERCENTS), rng.percent(25)
        for branch in self.branches:
            branch.no_vote_percent = no_vote_percent
            branch.has_after_commit_task = has_tasks and rng.percent(50)
            share = rng.below(100)
            if share < 8 and branch.kind.mode is Mode.XA:
                branch.body = Vote.READ_ONLY
                continue
            branch.body = Vote.NO if share >= 94 else Vote.YES
            writers.append(branch)
        if len(writers) > 1:
            for branch in writers[1:]:
                branch.amount = 10 * branch.seq
            writers[0].amount = -sum(branch.amount for branch in writers)

    def _begin(self, rng: SeededRandom, coordinator: SimulatedCoordinator) -> None:
        self.sim.at(rng.below(1_000), self.caller.begin)
        if rng.percent(20):
            self.sim.at(rng.below(40_000), SimulatedOperator(coordinator).cancel)
        if not self.rules.waits_for_register:
            for branch in self.branches:
                self.sim.at(3_000_000, branch.presume_abort)

    def _on_due(self, at_us: int) -> None:
        for sweeper in self.sweepers:
            sweeper.on_due(at_us)

    # The SimulatedWorld protocol

    def find_violation(self) -> str | None:
        """Return the first invariant that is violated now, or None."""
        rows = self.rows
        if rows.violation is not None:
            return rows.violation
        outcome = self.outcome()
        for reported in self.caller.reported:
            if reported is not outcome:
                return f"reported {reported} while the register says {outcome or 'nothing'}"
        key: list[object] = [rows.row, self.external_state()]
        for branch in self.branches:
            key.append(branch.state_code)
            if branch.local is LocalState.PREPARED:
                for sweeper in self.sweepers:
                    sweeper.on_prepared(branch)
        facts = None if rows.row < 0 else rows.facts
        return self.cache.check_once(tuple(key), lambda: self.check_state(facts))

    def outcome(self) -> Outcome | None:
        """Return whether the simulated transaction commits or aborts, or None if undecided."""
        return self.rows.outcome

    def external_state(self) -> Hashable:
        """Return protocol state kept outside the coordinator's database, such as Paxos votes.

        The invariants may depend on this state. The base class has none, and returns None.
        """
        return None

    def check_state(self, facts: RowFacts | None) -> str | None:
        """Return the first invariant that the simulated transaction violates, or None.

        `facts` describes the coordinator's rows. This is called once for each distinct state.
        """
        return state_violation(facts, self.branches)

    def done(self) -> bool:
        """Return whether the transaction has finished and no branch is left prepared."""
        rows = self.rows
        if rows.row < 0:
            # The caller crashed before it began the transaction, and will not come back.
            return not self.caller.process.tasks and self.caller.process.up
        if not rows.ended or any(branch.local is LocalState.PREPARED for branch in self.branches):
            return False
        self.sim.broken = final_violation(
            rows.facts, self.branches, self.broker.started, continues=self.continues
        )
        return self.sim.broken is None

    def describe_unfinished(self) -> str:
        """Describe what keeps the transaction from finishing."""
        rows = self.rows
        states = ", ".join(f"{branch.label} {branch.local}" for branch in self.branches)
        if rows.row < 0:
            return f"the transaction has not begun: {states}"
        facts = rows.facts
        due = ", the continuation is due" if rows.continue_due else ""
        return (
            f"register {facts.outcome or 'open'}, {facts.pending} votes missing, "
            f"{facts.unfinished} branches unfinished{due}; {states}"
        )

    def finish_manually(self, server: str, *, commit: bool) -> bool:
        """Commit or roll back a prepared branch on this server by hand, as an operator would.

        Return False if the server has no such branch.
        """
        for branch in self.branches:
            if branch.server.name == server and branch.finish_manually(commit=commit):
                is_recorded = self.rows.row >= 0 and self.rows.facts.actuals[branch.seq - 1]
                branch.was_orphan = bool(is_recorded)
                return True
        return False
