"""The coverage of the two-phase schedules: each step, process, rule and kind of fault."""

from functools import cache

import pytest

from coordination.transactions.core.state_machines import FINISH, PREPARE, LocalState
from coordination.transactions.core.types import ActualOutcome, Outcome, Vote
from coordination.transactions.simulator.engine.rules import EngineRules
from coordination.transactions.simulator.engine.transaction_shapes import BranchKind
from coordination.transactions.simulator.faults import FaultKind
from coordination.transactions.simulator.many_seeds import Campaign, run_campaign
from coordination.transactions.simulator.protocols.two_phase import TwoPhaseAdapter
from coordination.transactions.simulator.run import run
from tests.support.verification.schedule_counts import schedules

STEPS = {
    "tx.begin",
    "tx.decide",
    "tx.snapshot",
    "tx.outcome",
    "tx.continued",
    "sweep.lease",
    "branch.claim",
    "branch.enter",
    "branch.prepare",
    "branch.commit",
    "branch.vote",
    "branch.inspect",
    "branch.tombstone",
    "branch.finish",
    "branch.ack",
    "branch.delayed",
    "then.start",
    "after.start",
}
"""Every statement at which a process can crash, except the orphan sweep's, which are rare."""


class Watched(EngineRules):
    """Rules that record which entries of the state machines' tables were used."""

    def __init__(self) -> None:
        self.prepared: set[tuple[LocalState, Vote]] = set()
        self.finished: set[tuple[LocalState, Outcome]] = set()

    def prepare(self, kind: BranchKind, local: LocalState, body: Vote) -> tuple[LocalState, Vote]:
        self.prepared.add((local, body))
        return super().prepare(kind, local, body)

    def finish(
        self, kind: BranchKind, local: LocalState, outcome: Outcome
    ) -> tuple[LocalState, ActualOutcome]:
        self.finished.add((local, outcome))
        return super().finish(kind, local, outcome)


@pytest.mark.soak
def test_processes_crash_before_and_after_every_step() -> None:
    found = _crashes()

    for after in (False, True):
        assert {name for _, name, side in found.crashes if side is after} >= STEPS


@pytest.mark.soak
def test_every_process_dies_in_some_schedule() -> None:
    died = {process for process, _, _ in _crashes().crashes}

    workers = {f"{phase} {node}" for phase in ("prepare", "finish") for node in ("a1", "a2", "b1")}
    assert {"caller", "operator", "sweeper 1", "sweeper 2", *workers} <= died


@cache
def _crashes() -> Campaign:
    kinds = (FaultKind.CRASH, FaultKind.DATABASE_CRASH)
    found = run_campaign(TwoPhaseAdapter(kinds), schedules=15_000)
    assert not found.broken, str(found)
    return found


@pytest.mark.cases(quick=0, ci=1)
@pytest.mark.parametrize("kind", [k for k in FaultKind if k is not FaultKind.MESSAGE_REORDERED])
def test_each_kind_of_fault_alone_is_survived(kind: FaultKind) -> None:
    found = run_campaign(TwoPhaseAdapter((kind,)), schedules=schedules(sample=200, soak=1_000))

    assert not found.broken, str(found)
    assert found.is_conclusive


def test_transaction_without_faults_finishes_promptly() -> None:
    for seed in range(schedules(sample=200, soak=2_000)):
        found = run(TwoPhaseAdapter(), seed, faults=())

        assert found.broken is None, str(found)
        assert found.ended_us < 15_000_000, "only the deadline and the wait of the caller take time"


@pytest.mark.soak
def test_schedules_cover_the_participant_state_transitions() -> None:
    rules = Watched()
    run_campaign(TwoPhaseAdapter(rules=rules), schedules=20_000)

    # The body only runs in the idle state. Any other state already determines the vote.
    assert rules.prepared == {key for key in PREPARE if key[0] is LocalState.IDLE}
    # Committing a tombstone would need a manual rollback followed by ten attempts.
    assert rules.finished == set(FINISH) - {(LocalState.TOMBSTONE, Outcome.COMMITTED)}
