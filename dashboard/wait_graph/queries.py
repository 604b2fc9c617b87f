"""Queries for the wait-for graph of locks, for past deadlocks and for blocked database sessions."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from coordination.health.api import blocking_sessions, read_health
from coordination.health.core.blockers import BlockerHarm, SessionBlocker
from coordination.health.rules.hanging_problems import (
    blocker_params,
    describe_blocker,
    holder_of,
)
from coordination.health.rules.holder_fixes import ending_command
from coordination.locks.core import wait_graph
from coordination.locks.core.types import LockMode
from coordination.locks.core.wait_graph import ContendedResource, Contender, WaitCycle, WaitEdge
from coordination.locks.observe.records import LockDeadlock, LockRecord
from coordination.transactions.core.endings import CommitSummary
from coordination.transactions.endings import queries as ending_queries

from ..database import query_timeout
from ..event_log.changes import until_changed
from ..format.timestamps import epoch_ms, to_datetime
from ..limits import CONTENDED_ROWS, DEADLOCK_ROWS, SLOW_REREAD_MS, WAIT_ROWS

_DAY_S: Final = 86_400


@dataclass(frozen=True, slots=True, kw_only=True)
class DeadlockRow:
    """A detected deadlock, and how it was broken."""

    at_ms: int
    contexts: tuple[str, ...]
    owners: tuple[str, ...]
    keys: tuple[str, ...]
    victim: str
    rule: str
    since_ms: int | None
    """When the deadlock began, in epoch milliseconds: the start of the wait that completed the
    cycle.
    """

    @property
    def victim_owner(self) -> str:
        """The name of the lock owner whose wait was aborted to break the deadlock."""
        return dict(zip(self.contexts, self.owners, strict=True)).get(self.victim, self.victim)

    @property
    def lasted_ms(self) -> int | None:
        """The time from the start of the deadlock until its detection."""
        return None if self.since_ms is None else max(0, self.at_ms - self.since_ms)

    def to_json(self) -> dict[str, Any]:
        """Return this object as JSON-serializable data."""
        return {
            "at": self.at_ms,
            "contexts": self.contexts,
            "owners": self.owners,
            "victim_owner": self.victim_owner,
            "keys": self.keys,
            "victim": self.victim,
            "rule": self.rule,
            "lasted": self.lasted_ms,
        }


@dataclass(frozen=True, slots=True, kw_only=True)
class WaitGraphData:
    """The wait-for graph. `total` counts all waits, including those omitted from `edges`."""

    edges: tuple[WaitEdge, ...]
    cycles: tuple[WaitCycle, ...]
    behind: frozenset[str]
    total: int
    locks: int
    deadlocks: tuple[DeadlockRow, ...]

    def to_json(self) -> dict[str, Any]:
        """Return the graph as JSON-serializable data. Each cycle is a list of indexes into
        `edges`.
        """
        index_of = {edge: index for index, edge in enumerate(self.edges)}
        return {
            "edges": [_edge(edge) for edge in self.edges],
            "cycles": [[index_of[edge] for edge in cycle.edges] for cycle in self.cycles],
            "behind": sorted(self.behind),
            "total": self.total,
            "locks": self.locks,
            "deadlocks": [row.to_json() for row in self.deadlocks],
        }


@until_changed()
def read_wait_graph() -> WaitGraphData:
    """Return the current wait-for graph of locks.

    Waits that form a deadlock come first, then waits blocked by a deadlock, then the oldest.
    """
    with query_timeout() as using:
        records = LockRecord.objects.using(using).filter(waiting__gt=0)
        contended = list(records.order_by("-waiting", "key")[:CONTENDED_ROWS])
        deadlocks = list(LockDeadlock.objects.using(using).order_by("-at")[:DEADLOCK_ROWS])
    edges = wait_graph.edges(map(_contended, contended))
    cycles = wait_graph.cycles(edges)
    behind = wait_graph.blocked_by_cycles(edges, cycles)
    in_cycle = {edge for cycle in cycles for edge in cycle.edges}
    ranked = sorted(
        dict.fromkeys(edges),
        key=lambda edge: (
            edge not in in_cycle,
            edge.waiter not in behind,
            "" if edge.since is None else edge.since.isoformat(),
            edge.key,
            edge.waiter,
        ),
    )
    return WaitGraphData(
        edges=tuple(ranked[: max(WAIT_ROWS, len(in_cycle))]),
        cycles=cycles,
        behind=behind,
        total=len(edges),
        locks=len(contended),
        deadlocks=tuple(map(_deadlock, deadlocks)),
    )


@until_changed(period_ms=SLOW_REREAD_MS)
def current_deadlocks() -> tuple[WaitCycle, ...]:
    """Return the cycles in the current wait-for graph."""
    with query_timeout() as using:
        records = LockRecord.objects.using(using).filter(waiting__gt=0, holding__gt=0)
        contended = list(records.order_by("-waiting", "key")[:CONTENDED_ROWS])
    return wait_graph.cycles(wait_graph.edges(map(_contended, contended)))


def deadlocked_blocks() -> list[CommitSummary]:
    """Return the names whose deadlocks Concord broke in the last day. Raises QueryTimeoutError."""
    with query_timeout():
        summaries = ending_queries.summaries(_DAY_S).rows
    return [summary for summary in summaries if summary.deadlocks][:WAIT_ROWS]


def waits_json(graph: WaitGraphData) -> dict[str, Any]:
    """Return the graph, and the database sessions that keep the project's statements waiting."""
    read_health()  # which inspects the databases
    found = blocking_sessions().items()
    sessions = [_session(alias, blocker) for alias, blockers in found for blocker in blockers]
    sessions.sort(key=lambda session: session["since"])
    return graph.to_json() | {"sessions": sessions}


def _session(alias: str, blocker: SessionBlocker) -> dict[str, Any]:
    params = blocker_params(blocker)
    return {
        "database": alias,
        "name": blocker.holder.name,
        "tables": params["tables"],
        "since": blocker.since_ms,
        "is_problem": blocker.harm is BlockerHarm.CERTAIN,
        "description": describe_blocker(params),
        "command": ending_command(*holder_of(params)),
    }


def _contended(record: LockRecord) -> ContendedResource:
    return ContendedResource(
        key=record.key,
        name=record.name,
        holders=tuple(map(_contender, record.holders)),
        waiters=tuple(map(_contender, record.waiters)),
    )


def _contender(claim: Mapping[str, Any]) -> Contender:
    token = claim.get("token")
    owner = claim.get("owner") or "unknown"
    return Contender(
        context=claim.get("context") or f"owner:{owner}",
        owner=owner,
        mode=LockMode(claim.get("mode") or LockMode.EXCLUSIVE),
        limit=int(claim.get("limit") or 1),
        since=to_datetime(claim.get("since")),
        token=None if token is None else int(token),
    )


def _edge(edge: WaitEdge) -> dict[str, Any]:
    return {
        "waiter": edge.waiter,
        "holder": edge.holder,
        "key": edge.key,
        "name": edge.name,
        "waiter_owner": edge.waiter_owner,
        "holder_owner": edge.holder_owner,
        "since": epoch_ms(edge.since),
        "token": None if edge.token is None else str(edge.token),
        "any_of": edge.any_of,
    }


def _deadlock(row: LockDeadlock) -> DeadlockRow:
    cycle = row.cycle
    starts = [each for step in cycle if (each := epoch_ms(step.get("since"))) is not None]
    return DeadlockRow(
        at_ms=epoch_ms(row.at) or 0,
        contexts=tuple(str(step.get("context") or step.get("owner") or "") for step in cycle),
        owners=tuple(str(step.get("owner") or step.get("context") or "") for step in cycle),
        keys=tuple(str(step.get("waits_for") or "") for step in cycle),
        victim=row.victim,
        rule=row.rule,
        since_ms=max(starts, default=None),
    )
