"""Cycle detection, and agreement between the displayed graph and the deadlock detector."""

from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coordination.locks.core import wait_graph
from coordination.locks.core.cycle_detection import Dependency, blocked_forever, find_cycles
from coordination.locks.core.types import LockInfo
from coordination.locks.core.wait_graph import ContendedResource, Contender
from tests.support.locks.deadlock_scenarios import deadlocks_in, situations

NODES = "abcdefgh"
GRAPHS = st.dictionaries(st.sampled_from(NODES), st.sets(st.sampled_from(NODES)))


def reached(start: str, onward: dict[str, set[str]]) -> set[str]:
    """Return every node that is reachable in one or more steps."""
    seen: set[str] = set()
    ahead = set(onward.get(start, ()))
    while ahead:
        node = ahead.pop()
        seen.add(node)
        ahead |= onward.get(node, set()) - seen
    return seen


@given(GRAPHS)
def test_cycles_are_closed_and_disjoint(onward: dict[str, set[str]]) -> None:
    rings = find_cycles(onward)
    every = [node for ring in rings for node in ring]
    assert len(every) == len(set(every))
    for ring in rings:
        assert ring[0] == min(ring)
        assert all(after in onward[node] for node, after in pairwise([*ring, ring[0]]))


@given(GRAPHS)
def test_every_cyclic_component_has_a_cycle(onward: dict[str, set[str]]) -> None:
    far = {node: reached(node, onward) for node in NODES}
    in_cycles = {node for ring in find_cycles(onward) for node in ring}
    for node in NODES:
        if node in far[node]:
            group = {other for other in far[node] if node in far[other]}
            assert group & in_cycles


def test_one_strongly_connected_component_can_have_two_cycles() -> None:
    onward = {"a": {"b"}, "b": {"a", "c"}, "c": {"d"}, "d": {"c", "e"}, "e": {"a"}}
    assert find_cycles(onward) == (("a", "b"), ("c", "d"))


def test_cycle_is_the_shortest_path() -> None:
    onward = {"a": {"b", "c"}, "b": {"c"}, "c": {"a"}}
    assert find_cycles(onward) == (("a", "c"),)


def test_dependency_can_require_several_nodes() -> None:
    needs = {
        "a": [Dependency(some_of=("b", "c", "free"), enough=2)],
        "b": [Dependency(all_of=frozenset("a"))],
        "c": [Dependency(all_of=frozenset("x"))],
    }
    assert blocked_forever(needs) == frozenset()
    assert blocked_forever(needs | {"x": [Dependency(all_of=frozenset("a"))]}) == {
        "a",
        "b",
        "c",
        "x",
    }


def contended(info: LockInfo) -> ContendedResource:
    """Convert a `LockInfo` to the `ContendedResource` that the dashboard's graph is built from."""
    holders, waiters = (
        [
            Contender(context=each.context, owner=each.owner, mode=each.mode, limit=each.limit)
            for each in claims
        ]
        for claims in (info.holders, info.waiters)
    )
    return ContendedResource(key=info.name, name=info.name, holders=holders, waiters=waiters)


@pytest.mark.cases(quick=0)
@given(situations())
def test_displayed_graph_agrees_with_the_detector(infos: list[LockInfo]) -> None:
    decided = {wait.context for each in deadlocks_in(*infos) for wait in each.waits}
    drawn = wait_graph.edges(map(contended, infos))
    assert decided <= wait_graph.blocked_forever(drawn)
    assert bool(wait_graph.cycles(drawn)) == bool(decided)
