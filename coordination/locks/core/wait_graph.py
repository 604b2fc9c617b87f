"""Builds the dashboard's wait-for graph, with an edge from each waiter to its blockers.

The nodes are threads and tasks ("contexts"), each of which waits for at most one resource. A lock
waiter needs all of its blockers to finish, and a semaphore waiter needs any one. This graph is
built from `LockRecord` rows and is only for display. The actual deadlock detection, in `deadlocks`,
uses live data from the stores.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from itertools import pairwise

from coordination.locks.core import cycle_detection
from coordination.locks.core.cycle_detection import Dependency
from coordination.locks.core.grant_rules import compatible
from coordination.locks.core.types import LockMode


@dataclass(frozen=True, slots=True, kw_only=True)
class Contender:
    """A holder or waiter of a resource."""

    context: str
    owner: str
    mode: LockMode
    limit: int = 1
    since: datetime | None = None
    token: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class ContendedResource:
    """A lock or similar resource that has waiters, with its holders and its waiters.

    `waiters` is in queue order.
    """

    key: str
    name: str
    holders: Sequence[Contender]
    waiters: Sequence[Contender]


@dataclass(frozen=True, slots=True, kw_only=True)
class WaitEdge:
    """An edge from a waiter to one thread or task that blocks it.

    With `any_of` (semaphores), the wait ends as soon as any one blocker of this resource finishes.
    """

    waiter: str
    holder: str
    key: str
    name: str
    waiter_owner: str
    holder_owner: str
    since: datetime | None
    """When the wait started."""
    token: int | None
    """The blocking holder's fencing token, or None if the blocker is an earlier waiter."""
    any_of: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class WaitCycle:
    """Deadlocked threads or tasks. Each waits for the next, and the last waits for the first."""

    edges: tuple[WaitEdge, ...]

    @property
    def contexts(self) -> tuple[str, ...]:
        """The ids of the deadlocked threads or tasks, in cycle order."""
        return tuple(edge.waiter for edge in self.edges)


def edges(records: Iterable[ContendedResource]) -> tuple[WaitEdge, ...]:
    """Return an edge from each waiter to each of its blockers.

    Barrier waiters have no edges, because the parties that they wait for are unknown.
    """
    return tuple(edge for record in records for edge in _edges_of(record))


def blocked_forever(waits: Iterable[WaitEdge]) -> frozenset[str]:
    """Return the threads or tasks that can never proceed without intervention."""
    return cycle_detection.blocked_forever(_dependencies(waits))


def cycles(waits: Sequence[WaitEdge]) -> tuple[WaitCycle, ...]:
    """Return deadlock cycles, at least one per group of threads or tasks that block each other."""
    blocked = blocked_forever(waits)
    between: dict[tuple[str, str], WaitEdge] = {}
    successors: dict[str, set[str]] = {}
    for edge in sorted(waits, key=lambda edge: edge.key):
        if edge.waiter in blocked and edge.holder in blocked:
            between.setdefault((edge.waiter, edge.holder), edge)
            successors.setdefault(edge.waiter, set()).add(edge.holder)
    return tuple(
        WaitCycle(edges=tuple(between[step] for step in pairwise([*cycle, cycle[0]])))
        for cycle in cycle_detection.find_cycles(successors)
    )


def blocked_by_cycles(
    waits: Iterable[WaitEdge], known_cycles: Iterable[WaitCycle]
) -> frozenset[str]:
    """Return the threads or tasks that are blocked by a deadlock without being in its cycle."""
    return blocked_forever(waits) - {
        context for cycle in known_cycles for context in cycle.contexts
    }


def _edges_of(record: ContendedResource) -> Iterator[WaitEdge]:
    ahead: list[Contender] = []
    for waiter in record.waiters:
        if waiter.mode is LockMode.PARTY:
            continue
        blockers = _blocking_holders(waiter, record.holders)
        if not blockers:
            # The queue is served in order, so the nearest conflicting waiter ahead is the blocker.
            blockers = [each for each in reversed(ahead) if not compatible(waiter, [each])][:1]
        ahead.append(waiter)
        for blocker in blockers:
            yield WaitEdge(
                waiter=waiter.context,
                holder=blocker.context,
                key=record.key,
                name=record.name,
                waiter_owner=waiter.owner,
                holder_owner=blocker.owner,
                since=waiter.since,
                token=blocker.token,
                any_of=waiter.mode is LockMode.PERMIT and len(blockers) > 1,
            )


def _blocking_holders(waiter: Contender, holders: Sequence[Contender]) -> list[Contender]:
    if waiter.mode is LockMode.PERMIT:
        return [] if compatible(waiter, holders) else list(holders)
    return [each for each in holders if not compatible(waiter, [each])]


def _dependencies(waits: Iterable[WaitEdge]) -> Mapping[str, list[Dependency]]:
    """Group the edges by waiter, into the form that `cycle_detection` takes."""
    grouped: dict[tuple[str, str, bool], set[str]] = {}
    for edge in waits:
        grouped.setdefault((edge.waiter, edge.key, edge.any_of), set()).add(edge.holder)
    dependencies: dict[str, list[Dependency]] = {}
    for (waiter, _, any_of), nodes in grouped.items():
        dependency = (
            Dependency(some_of=tuple(nodes), enough=1)
            if any_of
            else Dependency(all_of=frozenset(nodes))
        )
        dependencies.setdefault(waiter, []).append(dependency)
    return dependencies
