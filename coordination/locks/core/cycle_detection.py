"""Graph algorithms for deadlock detection: finding blocked nodes and the cycles among them.

Each node is a thread or task. A lock waiter needs *all* of its blockers to finish, but a semaphore
waiter needs only *enough* of them, so a cycle alone does not prove a deadlock. The blocked nodes
are those that remain after removing every node that can proceed. This is the graph reduction in
Holt, "Some Deadlock Properties of Computer Systems", 1972.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Container, Iterator, Mapping, Sequence
from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class Dependency:
    """The graph nodes (threads or tasks) that must finish before one waiting request can
    proceed.
    """

    all_of: frozenset[str] = frozenset()
    """The threads or tasks that must all finish before the waiter can proceed."""
    some_of: tuple[str, ...] = ()
    """A group of threads or tasks of which only `enough` must finish, in addition to `all_of`.

    One that is listed twice counts twice.
    """
    enough: int = 0

    @property
    def nodes(self) -> frozenset[str]:
        """Return every thread or task that the waiter may be waiting for."""
        return self.all_of.union(self.some_of)

    def can_end(self, blocked: Container[str]) -> bool:
        """Return whether the waiter can proceed even if the `blocked` threads or tasks never
        finish.
        """
        if any(node in blocked for node in self.all_of):
            return False
        return sum(node not in blocked for node in self.some_of) >= self.enough


def blocked_forever(dependencies: Mapping[str, Sequence[Dependency]]) -> frozenset[str]:
    """Return the graph nodes (threads or tasks) that can never proceed without intervention.

    `dependencies` maps each waiting node to what it waits for. The algorithm starts with all
    waiting nodes, and repeatedly removes those that the remaining nodes do not block.
    """
    blocked = set(dependencies)
    dependents: dict[str, set[str]] = {}
    for waiter, waiter_dependencies in dependencies.items():
        for node in frozenset[str]().union(
            *(dependency.nodes for dependency in waiter_dependencies)
        ):
            dependents.setdefault(node, set()).add(waiter)
    pending = set(blocked)
    while pending:
        waiter = pending.pop()
        if all(dependency.can_end(blocked) for dependency in dependencies[waiter]):
            blocked.discard(waiter)
            pending |= dependents.get(waiter, set()) & blocked
    return frozenset(blocked)


def find_cycles(successors: Mapping[str, Collection[str]]) -> tuple[tuple[str, ...], ...]:
    """Return short cycles of the graph `successors`, no two of which share a node.

    Every strongly connected component that has a cycle contributes at least one. Each cycle starts
    at its smallest node, so the result is the same in every process.
    """
    member_sets = (
        members
        for group in _strongly_connected(successors)
        for members in _cycle_members(group, successors)
    )
    return tuple(
        sorted(_shortest_cycle(min(members), members, successors) for members in member_sets)
    )


def _cycle_members(
    group: Collection[str], successors: Mapping[str, Collection[str]]
) -> Iterator[set[str]]:
    """Yield the node sets of disjoint cycles within `group`, a strongly connected component.

    Cycles are found by always moving to the successor that sorts first, so the result is
    deterministic.
    """
    done: set[str] = set()
    for start in sorted(group):
        path: dict[str, None] = {}
        node: str | None = start
        while node is not None and node not in done and node not in path:
            path[node] = None
            node = min((each for each in successors.get(node, ()) if each in group), default=None)
        if node in path:
            nodes = list(path)
            yield set(nodes[nodes.index(node) :])
        done.update(path)


def _shortest_cycle(
    start: str, inside: Collection[str], successors: Mapping[str, Collection[str]]
) -> tuple[str, ...]:
    """Return the shortest path from `start` back to itself, using only the nodes in `inside`."""
    came_from: dict[str, str] = {}
    frontier = deque([start])
    while start not in came_from:
        node = frontier.popleft()
        for successor in sorted(successors[node]):
            if successor in inside and successor not in came_from:
                came_from[successor] = node
                frontier.append(successor)
    nodes = [came_from[start]]
    while nodes[-1] != start:
        nodes.append(came_from[nodes[-1]])
    return tuple(reversed(nodes))


def _strongly_connected(successors: Mapping[str, Collection[str]]) -> Iterator[set[str]]:
    """Yield strongly connected components (Tarjan). Iterative, because a wait queue may be long."""
    index: dict[str, int] = {}
    low: dict[str, int] = {}
    stack: list[str] = []
    done: set[str] = set()
    for root in sorted(successors):
        if root in index:
            continue
        index[root] = low[root] = len(index)
        stack.append(root)
        work = [(root, iter(successors[root]))]
        while work:
            node, rest = work[-1]
            successor = next(rest, None)
            if successor is None:
                work.pop()
                if work:
                    low[work[-1][0]] = min(low[work[-1][0]], low[node])
                if low[node] == index[node]:
                    at = stack.index(node)
                    group = set(stack[at:])
                    del stack[at:]
                    done |= group
                    yield group
            elif successor not in index:
                index[successor] = low[successor] = len(index)
                stack.append(successor)
                work.append((successor, iter(successors.get(successor, ()))))
            elif successor not in done:
                low[node] = min(low[node], index[successor])
