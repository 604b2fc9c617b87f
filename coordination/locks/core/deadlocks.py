"""Finds deadlocks among the holders and waiters that the lock stores report.

The nodes of the wait-for graph are threads and tasks ("contexts"), not owners, because several
callers may share an owner label. A waiter is blocked by the holders of its resource and by the
waiters ahead of it, because the queue is served in order. A lock waiter needs *all* of its blockers
to finish. A semaphore waiter needs only *enough* of them to free a permit.
"""

from collections.abc import Container, Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta

from coordination.locks.core import cycle_detection
from coordination.locks.core.cycle_detection import Dependency
from coordination.locks.core.types import Claimant, LockInfo, LockMode, Resource


@dataclass(frozen=True, slots=True, kw_only=True)
class BlockedRequest:
    """One waiting lock request, and the contexts (threads or tasks) that block it."""

    id: str
    context: str
    owner: str
    store: str
    resource: Resource
    since: datetime
    waited: timedelta
    """How long the request has waited, by the store's clock."""
    holds_lock: bool
    """Whether the request's thread or task holds a resource that has waiters."""
    dependency: Dependency
    """The threads or tasks that must finish before this request can be granted."""


@dataclass(frozen=True, slots=True)
class DeadlockCycle:
    """A deadlock: lock requests whose threads or tasks wait for each other in a circle.

    Each request is blocked by the thread or task of the next request. The last request is blocked
    by the thread or task of the first.
    """

    waits: tuple[BlockedRequest, ...]

    @property
    def victim(self) -> BlockedRequest:
        """Return the waiting request to abort in order to break the deadlock.

        Of the requests whose thread or task also holds a lock, this is the newest. The rule is
        deterministic, so that every process picks the same victim.
        """
        return min(self.waits, key=lambda wait: (not wait.holds_lock, wait.waited, wait.id))

    @property
    def ids(self) -> frozenset[str]:
        """Return the ids of the requests in the cycle."""
        return frozenset(wait.id for wait in self.waits)

    def describe(self) -> str:
        """Describe the cycle for an error or log message."""
        others = (*self.waits[1:], self.waits[0])
        return "; ".join(
            f"{wait.context} waits for {wait.resource} on {wait.store}, blocked by {other.context}"
            for wait, other in zip(self.waits, others, strict=True)
        )

    def as_json(self) -> list[dict[str, str]]:
        """Return the deadlock as JSON for the lock history, with one dict per waiting request."""
        others = (*self.waits[1:], self.waits[0])
        return [
            {
                "context": wait.context,
                "owner": wait.owner,
                "waits_for": f"{wait.store} {wait.resource.kind} {wait.resource.name}",
                "held_by": other.context,
                "since": wait.since.isoformat(),
            }
            for wait, other in zip(self.waits, others, strict=True)
        ]


def collect_waits(infos: Iterable[LockInfo]) -> list[BlockedRequest]:
    """Return a `BlockedRequest` for each waiter of the resources that may be deadlocked."""
    suspects = _held_by_waiters(list(infos))
    holding = {holder.context for info in suspects for holder in info.holders}
    return [
        _blocked_request(info, index, holding)
        for info in suspects
        for index in range(len(info.waiters))
    ]


def _held_by_waiters(infos: list[LockInfo]) -> list[LockInfo]:
    """Return the locks that may be part of a deadlock.

    Each returned lock has a holder that is itself waiting for one of the returned locks. Ruling out
    the other locks first saves time: this check is linear in the length of a wait queue, whereas
    building the wait-for graph is quadratic.
    """
    while True:
        waiting = {waiter.context for info in infos for waiter in info.waiters}
        suspects = [info for info in infos if any(each.context in waiting for each in info.holders)]
        if len(suspects) == len(infos):
            return suspects
        infos = suspects


def find_deadlocks(
    waits: Sequence[BlockedRequest], *, older_than: timedelta
) -> list[DeadlockCycle]:
    """Return the deadlocks: cycles of requests that can never be granted, and that have all waited
    for at least `older_than`.
    """
    stuck = _blocked_forever(waits)
    old = {context: wait for context, wait in stuck.items() if wait.waited >= older_than}
    successors = {context: wait.dependency.nodes.intersection(old) for context, wait in old.items()}
    return [
        DeadlockCycle(tuple(old[each] for each in cycle))
        for cycle in cycle_detection.find_cycles(successors)
    ]


def _blocked_request(info: LockInfo, index: int, holding: Container[str]) -> BlockedRequest:
    waiter = info.waiters[index]
    ahead = {each.context for each in info.waiters[:index] if _conflicts(waiter, each)}
    holders = [each for each in info.holders if each.id != waiter.id]
    permits = waiter.mode is LockMode.PERMIT
    return BlockedRequest(
        id=waiter.id,
        context=waiter.context,
        owner=waiter.owner,
        store=info.store,
        resource=info.resource,
        since=waiter.since,
        waited=info.at - waiter.since,
        holds_lock=waiter.context in holding,
        dependency=Dependency(
            all_of=frozenset(
                ahead
                if permits
                else ahead.union(each.context for each in holders if _conflicts(waiter, each))
            ),
            some_of=tuple(each.context for each in holders) if permits else (),
            enough=max(0, len(holders) - waiter.limit + 1) if permits else 0,
        ),
    )


def _conflicts(one: Claimant, other: Claimant) -> bool:
    """Return whether two lock requests cannot hold the lock at the same time, given their modes."""
    # A barrier waits for parties that have not arrived, so no known context blocks it.
    if LockMode.PARTY in (one.mode, other.mode):
        return False
    return not (one.mode is LockMode.SHARED and other.mode is LockMode.SHARED)


def _blocked_forever(waits: Sequence[BlockedRequest]) -> Mapping[str, BlockedRequest]:
    """Map each thread or task that can never proceed to one of its blocked requests."""
    by_context: dict[str, list[BlockedRequest]] = {}
    for wait in waits:
        by_context.setdefault(wait.context, []).append(wait)
    blocked = cycle_detection.blocked_forever(
        {
            context: [wait.dependency for wait in context_waits]
            for context, context_waits in by_context.items()
        }
    )
    return {
        context: next(wait for wait in by_context[context] if not wait.dependency.can_end(blocked))
        for context in blocked
    }
