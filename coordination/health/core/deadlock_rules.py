"""Finds the deadlocks that have lasted, among the contended locks of all stores."""

from collections.abc import Iterable, Mapping
from datetime import datetime
from typing import Any

from coordination.health.thresholds import DEADLOCK_MS
from coordination.locks.core import wait_graph
from coordination.locks.core.types import LockMode
from coordination.locks.core.wait_graph import ContendedResource, Contender


def parse_contended(row: Mapping[str, Any]) -> ContendedResource:
    """Build a resource from the JSON of its key, name, holders and waiters."""
    return ContendedResource(
        key=row["key"],
        name=row["name"],
        holders=[_contender(claim) for claim in row["holders"]],
        waiters=[_contender(claim) for claim in row["waiters"]],
    )


def find_deadlocked(resources: Iterable[ContendedResource], now_ms: int) -> dict[str, int]:
    """Return when the deadlock of each deadlocked resource began, by key."""
    started_ms: dict[str, int] = {}
    for cycle in wait_graph.cycles(wait_graph.edges(resources)):
        starts = [round(edge.since.timestamp() * 1000) for edge in cycle.edges if edge.since]
        since_ms = max(starts, default=now_ms)
        if now_ms - since_ms > DEADLOCK_MS:
            started_ms |= {edge.key: since_ms for edge in cycle.edges}
    return started_ms


def _contender(claim: Mapping[str, Any]) -> Contender:
    owner, since = claim.get("owner") or "unknown", claim.get("since")
    return Contender(
        context=claim.get("context") or f"owner:{owner}",
        owner=owner,
        mode=LockMode(claim.get("mode") or LockMode.EXCLUSIVE),
        limit=int(claim.get("limit") or 1),
        since=datetime.fromisoformat(since) if since else None,
    )
