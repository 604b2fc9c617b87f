"""Find stuck and orphaned transactions in the coordinator's rows, and explain them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from django.db import connections
from django.utils import translation

from coordination import conf
from coordination.base.celery_api import application
from coordination.connections.django_db import database
from coordination.connections.django_db.database import UNREACHABLE, StatementError
from coordination.exceptions import DecryptionFailed, InvalidArgument
from coordination.kernel.reprs import short_repr
from coordination.kernel.transaction_ids import QuorumSpec, branch_gid, is_gid
from coordination.security.redaction import redact_text
from coordination.transactions.core.live_commit import LiveCommit
from coordination.transactions.core.types import Form, Mode, Outcome, Vote
from coordination.transactions.deciding import lookup
from coordination.transactions.diagnostics import blocked_sessions, live_commits
from coordination.transactions.diagnostics.explanation import (
    BlockingBranch,
    BranchProgress,
    Explanation,
    TransactionProgress,
    explain,
)
from coordination.transactions.messaging import peer_signatures
from coordination.transactions.recovery import orphans, uncertain_pivots
from coordination.transactions.stores.backends import store

LOCK_WAIT_MS = 1_000
_MS = "(extract(epoch FROM {}) * 1000)::bigint"
PROGRESS = f"""
SELECT t.gid, t.name, t.outcome, t.reason, t.ended_at IS NOT NULL, t.heuristic,
    NOT EXISTS (SELECT FROM concord_violation v WHERE v.verdict = 'atomicity' AND v.gid = t.gid
        AND v.acknowledged_at IS NULL)
        AND EXISTS (SELECT FROM concord_violation v WHERE v.verdict = 'atomicity'
            AND v.gid = t.gid),
    {_MS.format("clock_timestamp() - t.created_at")},
    {_MS.format("t.deadline_at - clock_timestamp()")},
    {_MS.format("clock_timestamp() - t.decided_at")},
    {_MS.format("t.next_at - clock_timestamp()")},
    t.outcome IS NOT NULL AND t.then_signature IS NOT NULL AND t.continued_at IS NULL,
    t.register, t.period, concord_electorate(t),
    b.seq, b.participant, b.node, b."using", b.mode, b.form, b.vote, b.actual IS NOT NULL,
    b.attempts, b.last_error, {_MS.format("b.next_at - clock_timestamp()")}
FROM concord_transaction t JOIN concord_branch b ON b.transaction_id = t.gid
WHERE t.gid = ANY(%s::text[]) ORDER BY t.created_at, t.gid, b.seq
"""  # noqa: S608
IS_STUCK = """(
    decided_at < clock_timestamp() - %s * interval '1 millisecond'
    OR outcome IS NULL AND deadline_at < clock_timestamp() - %s * interval '1 millisecond')"""
"""The SQL condition under which an unfinished transaction counts as stuck.

Either it was decided more than `stuck_ms` ago, or it is still undecided `resend_after_ms` after its
deadline. Pass those two values as parameters, in that order.
"""
# Only unfinished transactions have `next_at`, which limits the scan.
STUCK = f"""
SELECT gid FROM concord_transaction WHERE next_at IS NOT NULL AND {IS_STUCK}
ORDER BY created_at LIMIT %s
"""  # noqa: S608


def explain_transaction(gid: str, *, language: str | None = None) -> Explanation:
    """Explain what a transaction waits for and, if it is stuck, what its branches block.

    The texts are in English unless `language` is given. Raises InvalidArgument if the transaction
    is unknown.
    """
    return diagnose(gid, language=language)[1]


def diagnose(gid: str, *, language: str | None = None) -> tuple[TransactionProgress, Explanation]:
    """Return a transaction's state, and the result of `explain_transaction`."""
    if (commit := lookup.find(gid)) is not None:
        return live_commits.progress_of(commit), explain_commit(commit, language=language)
    matches = read([gid]) if is_gid(gid) else []
    if not matches:
        raise InvalidArgument(
            f"transaction {short_repr(gid)} is unknown: it was never begun, or was deleted after "
            "its retention period."
        )
    return matches[0], _explain(matches[0], language)


def explain_commit(commit: LiveCommit, *, language: str | None = None) -> Explanation:
    """Like `explain_transaction`, for a commit that `lookup` has found."""
    settings = conf.current().transactions
    with translation.override(language):
        explanation = live_commits.explain(
            commit, stuck_ms=settings.stuck_ms, resend_after_ms=settings.resend_after_ms
        )
    if not explanation.stuck:
        return explanation
    radius: list[BlockingBranch] = []
    for part in commit.prepared:
        radius += blocked_sessions.read(part.alias, [part.prepared_as])
    return replace(explanation, radius=tuple(radius))


def stuck(*, limit: int = 20) -> list[Explanation]:
    """Explain the transactions that are stuck, oldest first."""
    settings = conf.current().transactions
    values = (settings.stuck_ms, settings.resend_after_ms, limit)
    rows = database.rows(settings.using, STUCK, values)
    return [_explain(one) for one in read([row[0] for row in rows])]


def orphaned() -> list[BlockingBranch]:
    """Return the prepared branches that have no transaction row, with the sessions they block.

    Unreachable databases are skipped.
    """
    blocking: list[BlockingBranch] = []
    for using in orphans.aliases():
        try:
            found = orphans.without_transaction(using)
        except (StatementError, *UNREACHABLE):
            continue
        blocking += blocked_sessions.read(using, [each.branch_gid for each in found])
    return blocking


def read(gids: Sequence[str]) -> list[TransactionProgress]:
    """Read the state of the transactions `gids` and their branches, oldest transaction first.

    Unknown gids are omitted.
    """
    using = conf.current().transactions.using
    rows = database.rows(using, PROGRESS, (list(gids),))
    branches: dict[str, list[BranchProgress]] = {}
    heads: dict[str, tuple[Any, ...]] = {}
    for row in rows:
        heads[row[0]] = row[:15]
        branches.setdefault(row[0], []).append(_branch(row[15:]))
    return [_progress(head, tuple(branches[gid])) for gid, head in heads.items()]


def _explain(progress: TransactionProgress, language: str | None = None) -> Explanation:
    settings = conf.current().transactions
    progress = replace(_with_lock_holders(progress), has_broker=application.has_broker())
    if progress.outcome is None and progress.remaining_ms < 0:
        progress = replace(progress, is_pivot_uncertain=uncertain_pivots.is_awaited(progress.gid))
    with translation.override(language):
        explanation = explain(
            progress, stuck_ms=settings.stuck_ms, resend_after_ms=settings.resend_after_ms
        )
    if progress.continuation_pending:
        try:
            store().then_signature(progress.gid)
        except DecryptionFailed as error:
            blocks = (*explanation.blocks, f"then: DecryptionFailed: {error}")
            explanation = replace(explanation, blocks=blocks)
    # Inspect locks only for stuck transactions, to spare busy databases the query.
    return (
        explanation
        if progress.ended or not explanation.stuck
        else replace(explanation, radius=tuple(_blocking_branches(progress)))
    )


def _with_lock_holders(progress: TransactionProgress) -> TransactionProgress:
    """Add what blocks each unfinished branch, unless the transaction has hardly waited yet."""
    if progress.age_ms < LOCK_WAIT_MS:
        return progress
    gids = {b.seq: branch_gid(progress.gid, b.seq, progress.quorum) for b in progress.branches}
    errors: dict[str, dict[str, str]] = {}
    for branch in progress.branches:
        ours = branch.node == conf.current().node and branch.using in connections.databases
        # After its vote, an XA branch takes no more locks.
        may_wait = not branch.ended and (branch.vote is None or branch.mode is not Mode.XA)
        if ours and may_wait and database.is_postgresql(branch.using):
            errors.setdefault(branch.using, {})[gids[branch.seq]] = branch.error
    found = [one for each in errors.items() for one in blocked_sessions.read_holders(*each)]
    branches = tuple(
        replace(b, lock_holders=tuple(one for one in found if one.branch_gid == gids[b.seq]))
        for b in progress.branches
    )
    return replace(progress, branches=branches)


def _blocking_branches(progress: TransactionProgress) -> list[BlockingBranch]:
    node, by_database = conf.current().node, dict[str, list[str]]()
    for branch in progress.branches:
        ours = branch.node == node and branch.using in connections.databases
        if ours and branch.mode is Mode.XA and not branch.ended:
            prepared = branch_gid(progress.gid, branch.seq, progress.quorum)
            by_database.setdefault(branch.using, []).append(prepared)
    return [
        one
        for using, gids in sorted(by_database.items())
        if connections[using].vendor == "postgresql"
        for one in blocked_sessions.read(using, gids)
    ]


def _progress(head: tuple[Any, ...], branches: tuple[BranchProgress, ...]) -> TransactionProgress:
    gid, name, outcome, reason, ended, heuristic, acknowledged, age, remaining, *rest = head
    decided, next_sweep, then, register, period, voters = rest
    return TransactionProgress(
        gid=gid,
        name=name,
        outcome=Outcome(outcome) if outcome else None,
        reason=redact_text(reason),
        ended=ended,
        heuristic=heuristic,
        acknowledged=acknowledged,
        age_ms=age,
        remaining_ms=remaining,
        decided_age_ms=decided,
        next_sweep_ms=next_sweep,
        continuation_pending=then,
        branches=branches,
        register=register,
        quorum=None if voters is None else QuorumSpec(branches=voters, period=period),
    )


def _branch(row: tuple[Any, ...]) -> BranchProgress:
    seq, participant, node, using, mode, form, vote, ended, attempts, error, retry_ms = row
    return BranchProgress(
        seq=seq,
        participant=participant,
        node=node,
        using=using,
        mode=Mode(mode),
        form=Form(form),
        vote=Vote(vote) if vote else None,
        ended=ended,
        attempts=attempts,
        error=redact_text(error),
        retry_ms=retry_ms,
        peer=peer_signatures.is_peer(node),
    )
