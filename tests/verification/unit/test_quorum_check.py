"""A register keeps one value under every order of events, and every known Paxos bug is found.

The model uses the real `consensus.core.proposer` and `consensus.core.acceptor`.
"""

import pytest

from tests.support.verification.quorumcheck.explore import Bounds, explore
from tests.support.verification.quorumcheck.rules import (
    MUTANTS,
    AnswersToAnyBallotCount,
    Mutant,
    Rules,
)
from tests.support.verification.quorumcheck.world import LOOK, READ

CLASSIC = Bounds(proposals=(("a",), ("b",)))
AGAIN = Bounds(proposals=(("a", "a"), ("b",)))
RESTARTED = Bounds(proposals=(("a", "b"),))
OPENED = Bounds(proposals=(("yes", "yes"), ("b",)), opens=(0,))
OPENED_TWICE = Bounds(proposals=(("yes",), ("no",)), opens=(0, 1))
OPENED_AND_READ = Bounds(proposals=(("yes",), ("b",), (READ,)), opens=(0,))
OPENED_AND_SEEN = Bounds(proposals=(("yes",), ("b",), (LOOK,)), opens=(0,))
SEEN = Bounds(proposals=(("a",), ("b",), (LOOK,)))
LATE_OPENED = Bounds(proposals=(("yes",), ("b",)), opens=(0,), is_late=True)
LATE_RESTARTED = Bounds(proposals=(("a", "b"),), is_late=True)

WIDE = [AGAIN, OPENED, OPENED_AND_READ, SEEN, LATE_OPENED]
CHECKED = [
    CLASSIC,
    OPENED_TWICE,
    OPENED_AND_SEEN,
    *(pytest.param(bounds, marks=pytest.mark.soak) for bounds in WIDE),
]
MUTANT_BOUNDS = [RESTARTED, OPENED_TWICE, OPENED_AND_SEEN, OPENED_AND_READ, LATE_RESTARTED]


@pytest.mark.parametrize("bounds", CHECKED, ids=str)
def test_every_order_of_events_keeps_one_value(bounds: Bounds) -> None:
    found = explore(Rules(), bounds)

    print(f"\n{found}", end=" ")
    assert found.broken is None, str(found)
    proposed = {value for each in bounds.proposals for value in each} - {READ, LOOK}
    if len(bounds.opens) == 2:
        # Ballot 0 always carries the opening, whatever the proposer's own value is.
        proposed = {"yes"}
    assert found.chosen == proposed, "not every outcome was reached"


@pytest.mark.cases(quick=0, ci=3)
@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.__name__)
def test_every_injected_paxos_bug_is_found(mutant: type[Mutant]) -> None:
    for bounds in [LATE_RESTARTED] if mutant is AnswersToAnyBallotCount else MUTANT_BOUNDS:
        found = explore(mutant(), bounds)
        if found.broken is not None:
            print(f"\n{mutant.__name__}: {mutant.__doc__}\n{found}")
            return
    pytest.fail(f"{mutant.__name__} breaks nothing within these bounds")
