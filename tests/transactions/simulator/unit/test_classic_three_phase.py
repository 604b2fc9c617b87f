"""Textbook three-phase commit: its guarantees, its assumptions, and the faults that break it."""

import pytest

from coordination.transactions.simulator.events import EventKind
from coordination.transactions.simulator.faults import FaultKind
from coordination.transactions.simulator.many_seeds import run_campaign
from coordination.transactions.simulator.protocols.classic_three_phase import (
    ClassicThreePhaseAdapter,
)
from coordination.transactions.simulator.protocols.classic_three_phase_states import (
    COORDINATOR,
    FINAL,
    PARTICIPANT,
    SiteState,
    SiteTrigger,
)
from coordination.transactions.simulator.protocols.two_phase import TwoPhaseAdapter
from coordination.transactions.simulator.run import SimulationRun, run
from coordination.transactions.simulator.shrinker import shrink
from tests.support.verification.schedule_counts import schedules

SCHEDULES = 20_000
PARTITION = (FaultKind.PARTITION,)
CRASH = (FaultKind.CRASH,)


def test_no_rule_leaves_a_final_state() -> None:
    for table in (COORDINATOR, PARTICIPANT):
        assert all(move.to is state for (state, _), move in table.items() if state in FINAL)


def test_timeout_aborts_when_ready_and_commits_when_precommitted() -> None:
    assert PARTICIPANT[SiteState.READY, SiteTrigger.TIMEOUT].to is SiteState.ABORTED
    assert PARTICIPANT[SiteState.PRECOMMITTED, SiteTrigger.TIMEOUT].to is SiteState.COMMITTED


def test_protocol_stays_atomic_and_finishes_under_crashes_alone() -> None:
    """This assumes timely messages, atomic broadcasts, and recovery by asking the other sites."""
    found = run_campaign(
        ClassicThreePhaseAdapter(CRASH), schedules=schedules(sample=1_000, soak=SCHEDULES)
    )
    print(f"\n{found}", end=" ")

    assert not found.broken, str(found)
    assert found.is_conclusive


def test_a_partition_breaks_atomicity() -> None:
    smallest = _counterexample(ClassicThreePhaseAdapter(PARTITION))

    assert [fault.kind for fault in smallest.faults] == [FaultKind.PARTITION]
    assert {"committed", "aborted"} <= _states(smallest)
    assert any(event.fault is FaultKind.PARTITION for event in smallest.trace)


@pytest.mark.cases(quick=0)
def test_partition_with_a_crash_makes_the_participants_disagree() -> None:
    parted = ClassicThreePhaseAdapter((FaultKind.PARTITION, FaultKind.CRASH))

    runs = (run(parted, seed) for seed in range(1, SCHEDULES))
    assert any(each.broken and "c" not in _sites(each) for each in runs)


def test_late_message_breaks_atomicity() -> None:
    smallest = _counterexample(ClassicThreePhaseAdapter((FaultKind.MESSAGE_LATE,)))

    assert {fault.kind for fault in smallest.faults} == {FaultKind.MESSAGE_LATE}


def test_coordinator_pause_breaks_atomicity() -> None:
    smallest = _counterexample(ClassicThreePhaseAdapter((FaultKind.PAUSE,)))

    assert [fault.kind for fault in smallest.faults] == [FaultKind.PAUSE]


def test_crash_during_a_broadcast_breaks_atomicity() -> None:
    """Even crashes alone are only safe if a broadcast is atomic."""
    _counterexample(ClassicThreePhaseAdapter(CRASH, atomic_broadcasts=False))


def test_the_same_partitions_do_not_break_a_protocol_with_a_register() -> None:
    found = run_campaign(TwoPhaseAdapter(PARTITION), schedules=schedules(sample=300, soak=5_000))

    assert not found.broken, str(found)
    assert found.is_conclusive


def _counterexample(adapter: ClassicThreePhaseAdapter) -> SimulationRun:
    found = run_campaign(adapter, schedules=SCHEDULES, until_broken=True)
    assert found.broken, "no counterexample"
    smallest = shrink(adapter, found.violations[0])
    print(f"\n{smallest}", end=" ")
    assert smallest.broken is not None
    assert len(smallest.faults) <= 2
    return smallest


def _states(run: SimulationRun) -> set[str]:
    return {event.what for event in run.trace if event.kind is EventKind.STATE}


def _sites(run: SimulationRun) -> set[str]:
    return set((run.broken or "").replace(",", "").split())
