"""Read completed transactions, with their branches and a summary of their events, for checking."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from coordination.base.observer.storage.named_events import read_histories
from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement
from coordination.kernel.events import StoreEvent
from coordination.transactions.core.types import quorum_spec
from coordination.transactions.observe.checker import (
    AtomicityFinding,
    CompletedBranch,
    CompletedTransaction,
    EventSummary,
)

_HEAD = (
    "t.gid, t.outcome, t.heuristic, t.version, t.decided_at, t.protocol, t.register, t.period,"
    " extract(epoch FROM clock_timestamp() - t.ended_at)::float8"
)

# Oldest first. Skips transactions with a branch of this node in an unreachable database.
UNAUDITED = f"""
SELECT {_HEAD} FROM concord_transaction t
WHERE t.ended_at IS NOT NULL AND t.audited_at IS NULL AND NOT EXISTS (
    SELECT FROM concord_branch b
    WHERE b.transaction_id = t.gid AND b.node = %s AND b."using" = ANY(%s::text[]))
ORDER BY t.ended_at LIMIT %s
"""  # noqa: S608
BY_GID = f"""
SELECT {_HEAD} FROM concord_transaction t
WHERE t.ended_at >= clock_timestamp() - %s * interval '1 millisecond' AND t.gid = ANY(%s::text[])
"""  # noqa: S608
AUDITED = f"""
SELECT {_HEAD} FROM concord_transaction t
WHERE t.gid = ANY(%s::text[]) AND t.audited_at IS NOT NULL AND t.ended_at IS NOT NULL
"""  # noqa: S608
VIOLATIONS = """
SELECT gid, branch_seq, kind, acknowledged_at IS NOT NULL FROM concord_violation
WHERE verdict = 'atomicity' AND gid = ANY(%s::text[])
"""
PAGE = f"""
SELECT {_HEAD} FROM concord_transaction t
WHERE t.ended_at >= clock_timestamp() - %s * interval '1 millisecond' AND t.gid > %s
ORDER BY t.gid LIMIT %s
"""  # noqa: S608
BRANCHES = """
SELECT transaction_id, seq, participant, node, "using", mode, form, vote, actual, reason,
    finished_at
FROM concord_branch WHERE transaction_id = ANY(%s::text[]) ORDER BY transaction_id, seq
"""
_OUTCOME_EVENTS = ("transaction.decided", "transaction.ended")
_BRANCH_EVENTS = ("branch.voted", "branch.finished")


def unaudited(
    using: str, *, node: str, skip_databases: Sequence[str], limit: int
) -> list[CompletedTransaction]:
    """Return the ended transactions whose atomicity has not been checked yet, oldest first.

    Omit those that have a branch of `node` in one of `skip_databases`.
    """
    return _load(using, Statement(UNAUDITED, (node, list(skip_databases), limit)))


def named(using: str, gids: Sequence[str], *, within_ms: int) -> list[CompletedTransaction]:
    """Return the transactions among `gids` that ended within the last `within_ms`.

    The time limit excludes transactions so old that they could be pruned while being checked.
    """
    return _load(using, Statement(BY_GID, (within_ms, list(gids))))


def page(using: str, *, after: str, limit: int, within_ms: int) -> list[CompletedTransaction]:
    """Return a page, in gid order, of the transactions that ended within the last `within_ms`.

    The time limit excludes transactions so old that they could be pruned while being checked.
    """
    return _load(using, Statement(PAGE, (within_ms, after, limit)))


def audited(using: str, gids: list[str]) -> list[CompletedTransaction]:
    """Return the transactions among `gids` that have had their first audit."""
    return _load(using, Statement(AUDITED, (gids,))) if gids else []


def without_recorded(
    using: str, findings: Sequence[AtomicityFinding], *, keep_open: bool = False
) -> list[AtomicityFinding]:
    """Omit the findings that are stored as violations. `keep_open` keeps unacknowledged ones."""
    if not findings:
        return []
    by_key = {(each.gid, each.seq, each.kind.value): each for each in findings}
    params = ([each.gid for each in findings],)
    for gid, seq, kind, is_acknowledged in database.rows(using, VIOLATIONS, params):
        if is_acknowledged or not keep_open:
            by_key.pop((gid, seq, kind), None)
    return list(by_key.values())


def _load(using: str, heads: Statement) -> list[CompletedTransaction]:
    rows = database.run(using, heads)[0].rows
    if not rows:
        return []
    gids = [row[0] for row in rows]
    (branches,) = database.run(using, Statement(BRANCHES, (gids,)))
    histories = read_histories(using, "transaction", gids, unneeded=("branches", "result"))
    branches_by_gid: dict[str, list[CompletedBranch]] = {}
    for gid, *rest in branches.rows:
        branches_by_gid.setdefault(gid, []).append(_branch(rest))
    return [
        CompletedTransaction(
            gid=gid,
            outcome=outcome,
            heuristic=heuristic,
            version=version,
            decided_at=decided_at,
            ended_age_s=age_s,
            branches=tuple(branches_by_gid.get(gid, ())),
            quorum=quorum_spec(protocol, register, len(branches_by_gid.get(gid, ())), period),
            history=_summarize(histories[gid]),
        )
        for gid, outcome, heuristic, version, decided_at, protocol, register, period, age_s in rows
    ]


def _branch(row: Sequence[Any]) -> CompletedBranch:
    seq, participant, node, using, mode, form, vote, actual, reason, finished_at = row
    return CompletedBranch(
        seq=seq,
        participant=participant,
        node=node,
        using=using,
        mode=mode,
        form=form,
        vote=vote,
        actual=actual,
        reason=reason,
        finished_at=finished_at,
    )


def _summarize(events: Sequence[StoreEvent]) -> EventSummary:
    outcomes = [str(event.data.get("outcome")) for event in events if event.kind in _OUTCOME_EVENTS]
    branches = {event.data.get("seq") for event in events if event.kind in _BRANCH_EVENTS}
    return EventSummary(
        events=len(events),
        first=events[0].version if events else 0,
        last=events[-1].version if events else 0,
        outcomes=tuple(outcomes),
        branches=len(branches - {None}),
    )
