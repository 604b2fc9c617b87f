"""Deadlock detection on lock snapshots."""

import pytest
from hypothesis import given

from coordination.locks.core.deadlocks import collect_waits
from coordination.locks.core.types import (
    LockInfo,
    LockMode,
)
from tests.support.locks.deadlock_scenarios import S, X, deadlocks_in, situations, snapshot


def cycles(*infos: LockInfo) -> list[list[str]]:
    return [[wait.context for wait in each.waits] for each in deadlocks_in(*infos)]


P = LockMode.PERMIT


def test_two_contexts_waiting_for_each_other_are_deadlocked() -> None:
    infos = (
        snapshot("a", held=[("one", X)], waiting=[("two", X)]),
        snapshot("b", held=[("two", X)], waiting=[("one", X)], ago_s=2),
    )
    (cycle,) = deadlocks_in(*infos)

    assert [wait.context for wait in cycle.waits] == ["one", "two"]
    assert cycle.victim.context == "one"  # the newest wait
    assert cycle.describe() == (
        "one waits for lock 'b' on redis, blocked by two; "
        "two waits for lock 'a' on redis, blocked by one"
    )


def test_context_waiting_for_itself_is_deadlocked() -> None:
    assert cycles(snapshot("a", held=[("one", X)], waiting=[("one", X)])) == [["one"]]


def test_waiter_behind_a_deadlock_is_not_in_the_cycle() -> None:
    assert cycles(
        snapshot("a", held=[("one", X)], waiting=[("two", X), ("behind", X)]),
        snapshot("b", held=[("two", X)], waiting=[("one", X)]),
    ) == [["one", "two"]]


def test_recent_wait_is_ignored() -> None:
    assert not deadlocks_in(
        snapshot("a", held=[("one", X)], waiting=[("two", X)]),
        snapshot("b", held=[("two", X)], waiting=[("one", X)], ago_s=0.5),
    )


def test_wait_chain_without_a_cycle_is_not_a_deadlock() -> None:
    assert not deadlocks_in(
        snapshot("a", held=[("one", X)], waiting=[("two", X)]),
        snapshot("b", held=[("two", X)], waiting=[("three", X)]),
    )


def test_a_reader_behind_a_writer_waits_for_the_writer_too() -> None:
    """`late` could share with `reader`, but may not pass `writer`."""
    assert cycles(
        snapshot("a", held=[("reader", S)], waiting=[("writer", X), ("late", S)]),
        snapshot("b", held=[("late", X)], waiting=[("reader", X)]),
    ) == [["late", "writer", "reader"]]


def test_a_permit_that_may_become_free_is_no_deadlock() -> None:
    """One of the two permits is held by a context that is not blocked, so it will be released."""
    waiting = snapshot("b", held=[("one", P, 2), ("free", P, 2)], waiting=[("two", P, 2)])
    assert not deadlocks_in(snapshot("a", held=[("two", X)], waiting=[("one", X)]), waiting)

    stuck = snapshot("b", held=[("one", P, 2), ("other", P, 2)], waiting=[("two", P, 2)])
    assert cycles(snapshot("a", held=[("two", X)], waiting=[("one", X), ("other", X)]), stuck) == [
        ["one", "two"]
    ]


def test_barrier_waiters_are_never_deadlocked() -> None:
    """The parties that have not arrived are unknown."""
    assert not deadlocks_in(
        snapshot("gate", held=[], waiting=[("one", LockMode.PARTY, 2)]),
        snapshot("a", held=[("one", X)], waiting=[("two", X)]),
    )


def test_victim_holds_a_lock_even_if_another_wait_is_as_new() -> None:
    """Only the process of a holder scans for deadlocks."""
    (cycle,) = deadlocks_in(
        snapshot("a", held=[("reader", S)], waiting=[("a-writer", X), ("late", S)]),
        snapshot("b", held=[("late", X)], waiting=[("reader", X)]),
    )
    assert cycle.victim.context == "late"


def test_long_queue_behind_a_running_holder_adds_nothing_to_the_graph() -> None:
    queue = [(f"c{number}", X) for number in range(100)]
    infos = [
        snapshot("a", held=[("running", X)], waiting=[("nested", X)]),
        snapshot("b", held=[("nested", X)], waiting=queue),
    ]
    assert collect_waits(infos) == []


def ends(infos: list[LockInfo]) -> bool:
    """Return whether all waits end when every unblocked context releases its locks."""
    held = [({each.context: each.mode for each in i.holders}, list(i.waiters)) for i in infos]
    while True:
        asleep = {each.context for _, queue in held for each in queue}
        progress = False
        for holders, queue in held:
            for context in [each for each in holders if each not in asleep]:
                del holders[context]
                progress = True
            while queue and all(S == queue[0].mode == mode for mode in holders.values()):
                first = queue.pop(0)
                holders[first.context] = first.mode
                progress = True
        if not progress:
            return not any(queue for _, queue in held)


@given(situations())
def test_deadlock_is_found_exactly_when_a_wait_never_ends(infos: list[LockInfo]) -> None:
    assert bool(deadlocks_in(*infos)) == (not ends(infos))


@pytest.mark.parametrize("order", [0, 1])
def test_victim_does_not_depend_on_scan_order(order: int) -> None:
    infos = [
        snapshot("a", held=[("one", X)], waiting=[("two", X)]),
        snapshot("b", held=[("two", X)], waiting=[("one", X)]),
    ]
    (cycle,) = deadlocks_in(*(infos if order else infos[::-1]))
    assert cycle.victim.context == "one"
