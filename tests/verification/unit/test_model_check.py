"""Transactions and sagas are safe in every state, and finish once faults stop.

The model runs the real `step`, the vote, decision and result rules, and the participant tables. It
bounds the number of branches and of concurrent handlers for a branch (two: a message and its
duplicate). Everything else is unbounded: crashes between any two steps, lost, late, reordered and
duplicated messages, stale snapshots, cancels, a deadline at any time, and clock skew. It does not
include manual intervention, lost disks or the workers of a peer.

`modelcheck/` models the handlers of `transactions/execution`, `recovery` and `branches`, so a
change there must be repeated in the model. A worker with several branches behaves either like the
caller of inline branches or like one handler for each branch. A saga's caller is the latter,
because it votes for each step before it starts the next.
"""

from functools import cache

import pytest

from coordination.transactions.core.state_machines import FINISH, PREPARE, STEP_PREPARE, LocalState
from coordination.transactions.core.types import Outcome
from tests.support.verification.modelcheck.explore import Exploration, Search, explore
from tests.support.verification.modelcheck.mutants import MUTANTS, Mutant
from tests.support.verification.modelcheck.rules import Rules
from tests.support.verification.modelcheck.saga_mutants import SAGA_MUTANTS
from tests.support.verification.modelcheck.world import Bounds, Kind

XA, TCC, LAST, ONE_PHASE = Kind.XA, Kind.TCC, Kind.LAST, Kind.ONE_PHASE
SAGA, PIVOT, FORWARD = Kind.SAGA, Kind.PIVOT, Kind.FORWARD
CHAIN = ((), (1,), (2,))
JOIN = ((), (), (1, 2))

COUNTS: dict[Bounds, tuple[int, int, int, int]] = {
    # states before the decision, after it, moves, states in fair runs
    Bounds(kinds=(XA, XA, XA), gives_up=False): (18_920, 504, 293_012, 19_320),
    Bounds(kinds=(XA, XA), then=True): (2_021, 1_088, 28_729, 2_885),
    Bounds(kinds=(TCC, TCC)): (931, 205, 10_218, 1_129),
    Bounds(kinds=(XA, TCC)): (2_743, 749, 32_686, 3_373),
    Bounds(kinds=(LAST,)): (6, 60, 243, 60),
    Bounds(kinds=(XA, LAST), handlers=1, inline=True): (376, 7_803, 49_458, 6_062),
    Bounds(kinds=(TCC, LAST), handlers=1, inline=True): (176, 3_400, 21_367, 2_909),
    Bounds(kinds=(ONE_PHASE,), handlers=3): (109, 231, 2_184, 304),
    Bounds(kinds=(SAGA, SAGA)): (931, 237, 10_333, 1_161),
    Bounds(kinds=(XA, SAGA)): (2_743, 781, 32_801, 3_405),
    Bounds(kinds=(SAGA, SAGA), after=((), (1,)), handlers=3): (1_408, 37_931, 393_371, 36_969),
    Bounds(kinds=(SAGA, SAGA, SAGA), after=((), (), (1, 2)), handlers=1): (
        180,
        1_850,
        7_533,
        1_916,
    ),
    Bounds(kinds=(SAGA, SAGA, SAGA), after=CHAIN, gives_up=False): (1_178, 27_922, 242_776, 26_495),
    Bounds(kinds=(SAGA, PIVOT, FORWARD), after=CHAIN, then=True): (168, 1_234, 8_899, 1_392),
    Bounds(kinds=(SAGA, SAGA, PIVOT, FORWARD), after=(*JOIN, (3,)), handlers=1): (
        179,
        1_641,
        6_972,
        1_742,
    ),
    Bounds(kinds=(XA, TCC, PIVOT), after=JOIN, handlers=1): (
        215,
        1_537,
        7_162,
        1_526,
    ),
    Bounds(kinds=(XA, SAGA), after=((), (1,))): (769, 13_675, 111_192, 13_825),
    Bounds(kinds=(SAGA, TCC), after=((), (1,))): (228, 2_247, 15_898, 2_270),
    Bounds(kinds=(PIVOT, FORWARD, FORWARD), after=((), (1,), (1,))): (26, 580, 3_962, 606),
}

BOUNDS = [
    pytest.param(bounds, marks=[pytest.mark.soak] if moves > 35_000 else [])
    for bounds, (_, _, moves, _) in COUNTS.items()
]

EFFECTS = {
    "nothing",
    "continue",
    "decide aborted, votes missing",
    *(f"send {phase} to {kind}" for phase in ("prepare", "finish") for kind in Kind),
} - {"send prepare to forward", "send finish to pivot"}
"""The deciding vote writes the outcome, so complete votes or a no are never seen undecided. Steps
after the pivot do not vote, and the pivot finishes with its vote.
"""

STEPS_FINISHED = {
    *(
        (SAGA, local, Outcome.ABORTED)
        for local in (LocalState.IDLE, LocalState.DONE, LocalState.TOMBSTONE)
    ),
    (SAGA, LocalState.DONE, Outcome.COMMITTED),
    *((PIVOT, local, Outcome.ABORTED) for local in (LocalState.IDLE, LocalState.TOMBSTONE)),
    *((FORWARD, local, Outcome.COMMITTED) for local in (LocalState.IDLE, LocalState.DONE)),
}
"""The other entries can only be reached through manual intervention."""


class Coupled(Rules):
    """The same rules, with all branches explored together to the end."""

    frozen = False


@cache
def explored(bounds: Bounds) -> tuple[Exploration, Rules]:
    rules = Rules()
    found = explore(rules, bounds)
    print(f"\n{found}", end=" ")
    return found, rules


def decided_branches(rules: Rules, bounds: Bounds) -> set[tuple[str, object]]:
    search = Search(rules, bounds)
    assert search.run().broken is None
    states = map(search.numbers.state, search.parents)
    return {(s.outcome, branch) for s in states if s.outcome for branch in s.branches}


@pytest.mark.cases(quick=0, ci=1)
@pytest.mark.parametrize("bounds", BOUNDS, ids=str)
def test_every_state_is_safe_and_terminates_once_faults_stop(bounds: Bounds) -> None:
    found, _ = explored(bounds)

    assert found.broken is None, str(found)
    assert found.counts == COUNTS[bounds], (
        "the model has changed: review the change, then update the counts"
    )


@pytest.mark.soak
def test_the_check_reaches_every_rule_that_can_be_reached() -> None:
    """Heuristic entries are looked up, but an invariant forbids recording one."""
    rules = [explored(bounds)[1] for bounds in COUNTS]

    assert set().union(*(each.prepared for each in rules)) == set(PREPARE)
    assert set().union(*(each.finished for each in rules)) == set(FINISH)
    assert set().union(*(each.steps_prepared for each in rules)) == set(STEP_PREPARE)
    finished = set().union(*(each.steps_finished for each in rules))
    assert finished == STEPS_FINISHED
    assert set().union(*(each.effects for each in rules)) == EFFECTS


@pytest.mark.parametrize(
    "bounds",
    [
        pytest.param(Bounds(kinds=(TCC, TCC)), marks=pytest.mark.soak),
        Bounds(kinds=(XA, TCC), handlers=1),
    ],
    ids=str,
)
def test_exploring_decided_branches_separately_loses_no_state(bounds: Bounds) -> None:
    assert decided_branches(Rules(), bounds) == decided_branches(Coupled(), bounds)


@pytest.mark.cases(quick=0, ci=2)
@pytest.mark.parametrize("mutant", [*MUTANTS, *SAGA_MUTANTS], ids=lambda mutant: mutant.__name__)
def test_injected_bug_is_found(mutant: type[Mutant]) -> None:
    found = explore(mutant(), mutant.bounds)
    print(f"\n{mutant.__name__}: {mutant.__doc__}\n{found}")

    assert found.broken is not None
    assert mutant.breaks in found.broken
    assert found.trace
