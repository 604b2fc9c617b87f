"""The simulator finds every known bug within a fixed number of schedules."""

import pytest

from coordination.transactions.simulator.many_seeds import run_campaign
from coordination.transactions.simulator.protocols.two_phase import TwoPhaseAdapter
from coordination.transactions.simulator.shrinker import shrink
from tests.support.verification.mutants import MUTANTS, Mutant
from tests.support.verification.mutants.register import BlindWrite

SCHEDULES = 20_000
"""Each mutant must be caught by this seed at the latest."""


FIRST_SEEDS = {
    "EmptyCancelSkipped": 3175,
    "LateNoTurnsTheOutcome": 865,
    "LateReserveTakenForNo": 1760,
    "MissingVoteTakenForNo": 3562,
    "NoOrphanSweep": 3183,
    "OvertakenStepEnded": 2318,
    "ReserveEndedUnrun": 4939,
    "ReserveNoWithoutBarrier": 7712,
    "TurnedAwayTakenForNo": 3488,
}
"""The first seed that catches each hard-to-find mutant. The search starts there to save time."""


def test_every_pinned_seed_belongs_to_a_mutant() -> None:
    assert set(FIRST_SEEDS) <= {mutant.__name__ for mutant in MUTANTS}


def test_there_are_at_least_thirty_mutants() -> None:
    assert len(MUTANTS) >= 30


@pytest.mark.cases(quick=0, ci=2)
@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.__name__)
def test_injected_bug_is_found(mutant: type[Mutant]) -> None:
    adapter = mutant.adapter(mutant.kinds, rules=mutant(), shapes=mutant.shapes)
    seed = FIRST_SEEDS.get(mutant.__name__, 1)
    found = run_campaign(adapter, schedules=SCHEDULES - seed + 1, seed=seed, until_broken=True)

    assert found.broken, f"survived {found.schedules} schedules: {mutant.__doc__}"
    broken = found.violations[0].broken or ""
    print(f"\n{mutant.__name__}: {mutant.__doc__} Schedule {found.schedules}: {broken}", end=" ")
    assert any(words in broken for words in mutant.breaks)


def test_counterexample_is_shrunk() -> None:
    adapter = TwoPhaseAdapter(rules=BlindWrite(), shapes=BlindWrite.shapes)
    failing = run_campaign(adapter, schedules=SCHEDULES, until_broken=True).violations[0]

    smallest = shrink(adapter, failing)

    assert smallest.broken is not None
    assert len(smallest.faults) <= len(failing.faults)
    assert smallest.trace
