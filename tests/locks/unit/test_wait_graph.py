"""The wait-for graph that the dashboard draws."""

import itertools
import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coordination.locks.core.types import LockMode
from coordination.locks.core.wait_graph import (
    ContendedResource,
    Contender,
    WaitEdge,
    blocked_by_cycles,
    blocked_forever,
    cycles,
    edges,
)


def who(context: str, mode: LockMode = LockMode.EXCLUSIVE, limit: int = 1) -> Contender:
    return Contender(context=context, owner=context, mode=mode, limit=limit)


def name(
    key: str, holders: str, waiters: str, mode: LockMode = LockMode.EXCLUSIVE
) -> ContendedResource:
    limit = len(holders)
    return ContendedResource(
        key=key,
        name=key,
        holders=[who(each, mode, limit) for each in holders],
        waiters=[who(each, mode, limit) for each in waiters],
    )


def pairs(found: tuple[WaitEdge, ...]) -> set[tuple[str, str]]:
    return {(edge.waiter, edge.holder) for edge in found}


def test_a_waiter_waits_for_every_holder_in_its_way() -> None:
    readers = ContendedResource(
        key="k",
        name="k",
        holders=[who("r", LockMode.SHARED), who("s", LockMode.SHARED)],
        waiters=[who("w"), who("t", LockMode.SHARED)],
    )
    assert pairs(edges([readers])) == {("w", "r"), ("w", "s"), ("t", "w")}


def test_a_reader_behind_a_writer_waits_for_the_writer_in_the_queue() -> None:
    readers = ContendedResource(
        key="k",
        name="k",
        holders=[who("r", LockMode.SHARED)],
        waiters=[who("w"), who("t", LockMode.SHARED)],
    )
    (edge,) = (edge for edge in edges([readers]) if edge.waiter == "t")
    assert (edge.holder, edge.token) == ("w", None)


def test_barrier_waiters_have_no_edges() -> None:
    assert edges([name("b", "ab", "cd", LockMode.PARTY)]) == ()


@pytest.mark.parametrize("length", [2, 3, 7])
def test_a_cycle_is_found_once_and_in_the_order_of_waiting(length: int) -> None:
    ring = "abcdefg"[:length]
    found = cycles(edges([name(f"k{i}", ring[i], ring[i - 1]) for i in range(length)]))
    (cycle,) = found
    assert sorted(cycle.contexts) == sorted(ring)
    for edge, onward in itertools.pairwise([*cycle.edges, cycle.edges[0]]):
        assert edge.holder == onward.waiter


def test_thread_waiting_for_itself_is_a_cycle() -> None:
    (cycle,) = cycles(edges([name("k", "a", "a")]))
    assert cycle.contexts == ("a",)


def test_waiter_behind_a_cycle_is_blocked() -> None:
    waits = edges(
        [name("k", "a", "bc"), name("l", "b", "a"), name("m", "c", "d"), name("n", "x", "y")]
    )
    found = cycles(waits)
    assert [set(cycle.contexts) for cycle in found] == [{"a", "b"}]
    assert blocked_by_cycles(waits, found) == {"c", "d"}
    assert "y" not in blocked_forever(waits)


def test_releasable_permit_breaks_a_cycle() -> None:
    """a waits for a permit held by b or c. b waits for a. c is not blocked and will release."""
    waits = edges([name("s", "bc", "a", LockMode.PERMIT), name("k", "a", "b")])
    assert all(edge.any_of for edge in waits if edge.waiter == "a")
    assert blocked_forever(waits) == frozenset()
    assert cycles(waits) == ()


def test_a_semaphore_whose_every_holder_is_stuck_is_a_deadlock() -> None:
    waits = edges([name("s", "bc", "a", LockMode.PERMIT), name("k", "a", "b"), name("l", "a", "c")])
    assert blocked_forever(waits) == {"a", "b", "c"}
    assert len(cycles(waits)) == 1


def test_free_permit_adds_no_edge() -> None:
    semaphore = ContendedResource(
        key="s",
        name="s",
        holders=[who("a", LockMode.PERMIT, 3)],
        waiters=[who("b", LockMode.PERMIT, 3)],
    )
    assert edges([semaphore]) == ()


@pytest.mark.cases(quick=0)
def test_long_chains_and_cycles_do_not_hit_the_recursion_limit() -> None:
    names = [f"c{i}" for i in range(3_000)]
    chain = [
        ContendedResource(key=f"k{i}", name=f"k{i}", holders=[who(b)], waiters=[who(a)])
        for i, (a, b) in enumerate(itertools.pairwise(names))
    ]
    assert blocked_forever(edges(chain)) == frozenset()
    ring = [
        *chain,
        ContendedResource(key="z", name="z", holders=[who(names[0])], waiters=[who(names[-1])]),
    ]
    assert len(cycles(edges(ring))[0].edges) == len(names)


@given(st.lists(st.tuples(st.integers(0, 7), st.integers(0, 7)), max_size=14), st.integers())
def test_blocked_contexts_match_a_simulation(waits_for: list[tuple[int, int]], seed: int) -> None:
    """Compare with a simulation in which every unblocked context finishes and releases."""
    chosen = dict(waits_for)  # a context waits for one thing
    records = [
        name(f"k{holder}", str(holder), "".join(str(w) for w, h in chosen.items() if h == holder))
        for holder in set(chosen.values())
    ]
    left = dict(chosen)
    order = random.Random(seed)
    while free := [w for w, h in left.items() if h not in left]:
        left.pop(order.choice(free))
    assert blocked_forever(edges(records)) == {str(each) for each in left}
    assert bool(cycles(edges(records))) == bool(left)
