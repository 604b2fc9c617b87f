"""Builders and a Hypothesis strategy for the lock snapshots that deadlock tests use."""

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta

from hypothesis import strategies as st

from coordination.locks.core.deadlocks import DeadlockCycle, collect_waits, find_deadlocks
from coordination.locks.core.types import (
    Claimant,
    ClaimState,
    LockInfo,
    LockMode,
    Resource,
    ResourceKind,
)

NOW = datetime(2026, 1, 1, tzinfo=UTC)
OLD = timedelta(seconds=1)
Claims = Sequence[tuple[str, LockMode] | tuple[str, LockMode, int]]


def claimant(
    context: str, mode: LockMode, limit: int = 1, *, state: ClaimState, ago_s: float = 5
) -> Claimant:
    return Claimant(
        id=f"{context}-{state}",
        mode=mode,
        limit=limit,
        state=state,
        owner=f"owner of {context}",
        token=1,
        since=NOW - timedelta(seconds=ago_s),
        until=NOW + timedelta(seconds=30),
        context=context,
    )


def snapshot(name: str, *, held: Claims, waiting: Claims, ago_s: float = 5) -> LockInfo:
    return LockInfo(
        resource=Resource(ResourceKind.LOCK, name),
        store="redis",
        at=NOW,
        holders=tuple(claimant(*each, state=ClaimState.HELD) for each in held),
        waiters=tuple(claimant(*each, state=ClaimState.WAITING, ago_s=ago_s) for each in waiting),
    )


def deadlocks_in(*infos: LockInfo) -> list[DeadlockCycle]:
    return find_deadlocks(collect_waits(infos), older_than=OLD)


X = LockMode.EXCLUSIVE
S = LockMode.SHARED
CONTEXTS = [f"c{number}" for number in range(5)]


@st.composite
def situations(draw: st.DrawFn) -> list[LockInfo]:
    """Generate random holders and waiters of locks. Each simulated thread waits for at most one."""
    infos = []
    idle = draw(st.permutations(CONTEXTS))
    for number in range(draw(st.integers(1, 4))):
        mode = draw(st.sampled_from([X, S]))
        most = 1 if mode is X else 3
        holders = draw(st.lists(st.sampled_from(CONTEXTS), min_size=1, max_size=most, unique=True))
        waiting, idle = idle[:2], idle[2:]
        waiting = waiting[: draw(st.integers(0, 2))]
        modes = [(each, draw(st.sampled_from([X, S]))) for each in waiting]
        infos.append(snapshot(f"l{number}", held=[(each, mode) for each in holders], waiting=modes))
    return infos
