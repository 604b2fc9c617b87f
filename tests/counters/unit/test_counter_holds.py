"""Amounts reserved by transactions (holds) never cross a bound, nor are rejected needlessly."""

from itertools import combinations

import pytest

from coordination.counters.core.capacity_holds import HoldTotals, hold_totals
from coordination.counters.core.change_rules import decide
from coordination.counters.core.types import (
    Bounds,
    ChangeStatus,
    CounterChange,
    CounterOperation,
    CounterReading,
)

BOUNDS = Bounds(minimum=0, maximum=3)
AMOUNTS = (-2, -1, 0, 1, 2)
State = tuple[int, tuple[int, ...]]
"""A counter's value, and the amounts that transactions have reserved on it."""


def ends_of(state: State) -> set[int]:
    """Return every value that applying some of the holds could produce."""
    value, holds = state
    return {
        value + sum(some) for count in range(len(holds) + 1) for some in combinations(holds, count)
    }


def next_to(state: State) -> set[State]:
    value, holds = state
    room = hold_totals(holds)
    found: set[State] = set()
    for amount in AMOUNTS:
        if len(holds) < 3 and room.allows_adding(BOUNDS, value, amount):
            found.add((value, tuple(sorted((*holds, amount)))))
        for change in (
            CounterChange(CounterOperation.ADD, "i", amount),
            CounterChange(CounterOperation.SET, "i", amount),
        ):
            answer = decide(BOUNDS, CounterReading(value, 0), change, room)
            found.add((answer.value, holds))
    for index, amount in enumerate(holds):
        left = (*holds[:index], *holds[index + 1 :])
        found |= {(value + amount, left), (value, left)}
    return found


def reachable() -> set[State]:
    seen: set[State] = set()
    coming: list[State] = [(0, ())]
    while coming:
        state = coming.pop()
        if state not in seen:
            seen.add(state)
            coming += next_to(state)
    return seen


def test_no_order_of_commits_and_aborts_crosses_a_bound() -> None:
    states = reachable()

    assert len(states) > 50
    for state in states:
        assert all(0 <= value <= 3 for value in ends_of(state)), state


def test_hold_is_rejected_only_if_it_could_cross_a_bound() -> None:
    for value, holds in reachable():
        for amount in AMOUNTS:
            if not hold_totals(holds).allows_adding(BOUNDS, value, amount):
                assert any(not 0 <= end + amount <= 3 for end in ends_of((value, holds))), (
                    value,
                    holds,
                    amount,
                )


@pytest.mark.parametrize(
    ("change", "ending"),
    [
        (CounterChange(CounterOperation.ADD, "i", -1), ChangeStatus.DONE),
        (CounterChange(CounterOperation.ADD, "i", -2), ChangeStatus.EXCEEDED),
        (CounterChange(CounterOperation.ADD, "i", 1), ChangeStatus.EXCEEDED),
        (CounterChange(CounterOperation.SET, "i", 1), ChangeStatus.DONE),
        (CounterChange(CounterOperation.SET, "i", 0), ChangeStatus.EXCEEDED),
        (CounterChange(CounterOperation.SET, "i", 3), ChangeStatus.EXCEEDED),
        (CounterChange(CounterOperation.COMPARE_AND_SET, "i", 0, 2), ChangeStatus.EXCEEDED),
        (CounterChange(CounterOperation.COMPARE_AND_SET, "i", 0, 1), ChangeStatus.MISMATCH),
    ],
)
def test_changes_leave_capacity_for_holds(change: CounterChange, ending: ChangeStatus) -> None:
    answer = decide(BOUNDS, CounterReading(2, 5), change, HoldTotals(negative=-1, positive=1))

    assert answer.status is ending
