"""The background atomicity audit: checks each completed transaction and stores a verdict.

`commit_importer` first imports the commits that the databases of blocks have decided. `rechecker`
keeps comparing the transactions after their first audit.

Several auditors may run at once. A transaction is counted only by the auditor that marks it as
audited. The verdict is HOLDS (atomicity is confirmed) only if the participants' databases prove it.
The verdict becomes UNPROVEN if a database is unreachable, or if no auditor refreshes it in time
(see `Verdict`).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Any

from django.db import connections

from coordination.base.observer.dropped_events import count_dropped
from coordination.base.observer.guarantee_checks.verdicts import (
    GAP_REPORTED_FOR,
    is_settled,
    save_verdict,
)
from coordination.base.observer.guarantee_checks.violations import ViolationRow, save_violations
from coordination.base.observer.idle.rest import Rest, events_of, while_true
from coordination.base.observer.losses.reports import record_loss
from coordination.base.observer.verdict_state import VerdictState
from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement
from coordination.kernel.transaction_ids import parse_branch_gid
from coordination.runtime import clock
from coordination.transactions.observe import audit_queries
from coordination.transactions.observe.branch_evidence import PreparedXact
from coordination.transactions.observe.checker import AtomicityFinding, AtomicityViolationKind
from coordination.transactions.observe.commit_importer import POLL_S, CommitImporter
from coordination.transactions.observe.rechecker import Rechecker
from coordination.transactions.observe.torn_transactions import losses_of
from coordination.transactions.observe.verifier import (
    LEFT_PREPARED_S,
    AtomicityVerifier,
    VerificationResult,
)

VERDICT = "atomicity"
BATCH_MAX = 200
LAG_MAX_S = 15
"""The auditor is lagging if an unaudited transaction ended more than this many seconds ago."""
UNREACHABLE_RETRY_S = 3.0
IN_DOUBT_AGE_S = 60
IN_DOUBT_SHOWN_MAX = 20
WAKES_ON = (
    while_true(
        """(SELECT min(ended_at) FROM concord_transaction
            WHERE ended_at IS NOT NULL AND audited_at IS NULL) IS NOT NULL
        OR EXISTS (SELECT FROM pg_prepared_xacts
            WHERE database = current_database() AND left(gid, 3) IN ('cc:', 'cd:'))"""
    ),
    events_of("transaction", "branch"),
)

READ_VERDICT = """
SELECT clock_timestamp(), coalesce(checked, 0), coalesce(evidence, '{}')
FROM (SELECT) AS always LEFT JOIN concord_verdict ON name = %s
"""
RECENT_DATABASES = """
SELECT DISTINCT b."using" FROM concord_branch b WHERE b.node = %s AND b.transaction_id IN (
    SELECT gid FROM concord_transaction ORDER BY created_at DESC LIMIT 1000)
"""
# The outcome of each prepared branch's transaction. Ages use this database's clock.
PREPARED_ROWS = """
SELECT x.branch_gid, t.gid IS NOT NULL, t.outcome,
    extract(epoch FROM clock_timestamp() - x.at)::float8,
    extract(epoch FROM clock_timestamp() - t.ended_at)::float8
FROM unnest(%s::text[], %s::text[], %s::timestamptz[]) AS x(branch_gid, gid, at)
LEFT JOIN concord_transaction t ON t.gid = x.gid
"""

# Mark transactions as audited and count them. Rows that another auditor has locked are skipped, so
# each transaction is counted once. `save_verdict` completes the row in the same transaction.
MARK_AUDITED = """
WITH given (gids, name, unseen) AS (
    VALUES (%s::text[], %s, %s::bigint)
), mine AS (
    SELECT t.gid FROM concord_transaction t
    WHERE t.gid = ANY((SELECT gids FROM given)::text[])
        AND t.ended_at IS NOT NULL AND t.audited_at IS NULL
    ORDER BY t.gid FOR NO KEY UPDATE SKIP LOCKED
), marked AS (
    UPDATE concord_transaction t SET audited_at = clock_timestamp()
    FROM mine WHERE t.gid = mine.gid RETURNING t.ended_at
), fresh AS (
    SELECT count(*) AS audited, min(ended_at) AS since FROM marked
), waiting AS (
    SELECT count(*) AS ended FROM concord_transaction
    WHERE ended_at IS NOT NULL AND audited_at IS NULL
)
INSERT INTO concord_verdict AS v (name, state, reason, checked, violations, acknowledged,
    window_start, period_s, evidence)
SELECT name, 'UNPROVEN', '', audited, 0, 0, since, 0,
    jsonb_build_object('unaudited', waiting.ended - audited, 'unseen_branches', unseen)
FROM given, fresh, waiting
ON CONFLICT (name) DO UPDATE SET checked = v.checked + excluded.checked,
    window_start = coalesce(v.window_start, excluded.window_start),
    evidence = excluded.evidence || jsonb_build_object('unseen_branches',
        coalesce((v.evidence->>'unseen_branches')::bigint, 0)
        + (excluded.evidence->>'unseen_branches')::bigint)
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class InDoubtBranch:
    """A branch that is prepared, but not yet committed or rolled back, and its transaction's state.

    Ages are in seconds.
    """

    branch_gid: str
    using: str
    has_row: bool
    outcome: str | None
    age_s: float
    ended_age_s: float | None
    has_decider: bool


class AtomicityAuditor:
    """Checks that each completed transaction committed all of its branches or none of them.

    It audits the transactions of `node`, which is this project's name among its peers. `using` is
    the alias of the coordinator's database.
    """

    def __init__(self, using: str, *, node: str) -> None:
        self._using, self._node = using, node
        self._verifier = AtomicityVerifier(node=node)
        self._importer = CommitImporter(using)
        self._rechecker: Rechecker | None = None
        self._databases: set[str] = set()
        # For each unreachable database: the error, and when to retry (monotonic seconds).
        self._unreachable: dict[str, tuple[str, float]] = {}
        self._may_rest = self._is_used = False

    def rest(self) -> Rest | None:
        """Rest until the next round of comparisons, unless the last step left something open."""
        if self._rechecker is None or not self._may_rest:
            return None
        rest = Rest(seconds=self._rechecker.begin_rest(is_used=self._is_used), verdict=VERDICT)
        if not self._importer.must_poll:
            return rest
        return replace(rest, is_unchanged=lambda _: self._importer.is_unchanged(), recheck_s=POLL_S)

    def step(self) -> int:
        """Check the atomicity of one batch of completed transactions, and update the verdict.

        The checked transactions are marked as audited. Return the batch size if the batch was full
        and at least one transaction could be checked, or if more commits wait for their import.
        Otherwise return 0. Raises the errors of `database.run` for the coordinator's database.
        """
        self._importer.step()
        if not self._databases:
            self._databases = self._known_databases()
        self._databases |= self._importer.databases
        backing_off = self._backing_off()
        batch = audit_queries.unaudited(
            self._using, node=self._node, skip_databases=sorted(backing_off), limit=BATCH_MAX
        )
        self._databases |= {
            branch.using
            for transaction in batch
            for branch in transaction.branches
            if self._verifier.visible(branch)
        }
        listed_at = clock.monotonic()
        verification = self._verifier.verify(batch, extra_databases=self._databases - backing_off)
        self._record_unreachable(verification)
        in_doubt_branches = self._find_in_doubt(verification.prepared, listed_at)
        full = len(batch) == BATCH_MAX
        lagging = full and batch[0].ended_age_s > LAG_MAX_S
        backlog_s = self._importer.backlog_s
        lagging |= backlog_s is not None and backlog_s > LAG_MAX_S
        self._save_verdict(verification, in_doubt_branches, lagging=lagging)
        has_more = backlog_s is not None or (full and verification.checked)
        return BATCH_MAX if has_more else 0

    def _known_databases(self) -> set[str]:
        rows = database.rows(self._using, RECENT_DATABASES, (self._node,))
        return {row[0] for row in rows if row[0] in connections.databases}

    def _backing_off(self) -> set[str]:
        """Return the unreachable databases whose retry time has not come yet."""
        now = clock.monotonic()
        return {using for using, (_reason, retry_at) in self._unreachable.items() if now < retry_at}

    def _record_unreachable(self, verification: VerificationResult) -> None:
        for using in verification.queried:
            self._unreachable.pop(using, None)
        retry_at = clock.monotonic() + UNREACHABLE_RETRY_S
        self._unreachable |= {
            using: (error, retry_at) for using, error in verification.unreachable.items()
        }

    def _find_in_doubt(
        self, prepared: Sequence[PreparedXact], listed_at: float
    ) -> list[InDoubtBranch]:
        """Return the prepared branches that an operator should look at, oldest first.

        These are the branches that have been prepared for a long time, and those whose transaction
        has no row in the coordinator's database or ended long ago.
        """
        parsed_branches = [
            (branch, parsed[0])
            for branch in prepared
            if (parsed := parse_branch_gid(branch.branch_gid))
        ]
        if not parsed_branches:
            return []
        params = (
            [branch.branch_gid for branch, _ in parsed_branches],
            [gid for _, gid in parsed_branches],
            [branch.at for branch, _ in parsed_branches],
        )
        listed = {branch.branch_gid: branch for branch, _ in parsed_branches}
        rows = database.rows(self._using, PREPARED_ROWS, params)
        # A branch may have finished normally while this process was stalled.
        stalled_s = clock.monotonic() - listed_at
        in_doubt_branches = [
            InDoubtBranch(
                branch_gid=gid,
                using=listed[gid].using,
                has_decider=listed[gid].has_decider,
                has_row=known,
                outcome=outcome,
                age_s=age_s,
                ended_age_s=None if ended_age_s is None else ended_age_s - stalled_s,
            )
            for gid, known, outcome, age_s, ended_age_s in rows
        ]
        return sorted(
            filter(_needs_attention, in_doubt_branches), key=lambda in_doubt: -in_doubt.age_s
        )

    def _save_verdict(
        self,
        verification: VerificationResult,
        in_doubt_branches: Sequence[InDoubtBranch],
        *,
        lagging: bool,
    ) -> None:
        verdict, count = database.run(
            self._using, Statement(READ_VERDICT, (VERDICT,)), count_dropped("transaction")
        )
        now, checked, stored = verdict.rows[0]
        saved = database.load_json(stored)
        rechecker = self._rechecker or Rechecker(self._using, node=self._node, saved=saved)
        # If this step's findings are not saved, the next step resumes from the saved position.
        self._rechecker = None
        findings = self._new_findings(verification, rechecker, saved, now)
        violations = [
            *map(_as_violation, findings),
            *map(_left_prepared_violation, filter(_outlived_transaction, in_doubt_branches)),
        ]
        gids = [transaction.gid for transaction in verification.checked]
        gap = _gap(saved, count.rows[0][0])
        state, reason = self._state(
            gap,
            lagging=lagging,
            reauditing=rechecker.has_recent_left(now),
            unused=not (checked or gids or violations),
        )
        evidence = self._evidence(verification, in_doubt_branches) | rechecker.evidence(saved) | gap
        database.run(
            self._using,
            *save_violations(VERDICT, violations),
            *map(record_loss, losses_of(findings, coordinator=self._using)),
            Statement(MARK_AUDITED, (gids, VERDICT, verification.unverifiable_branches)),
            save_verdict(
                VERDICT,
                state,
                reason,
                comparisons=rechecker.comparisons.values(),
                now=now,
                checked=None,
                since=None,
                evidence=evidence,
            ),
        )
        self._rechecker = rechecker
        is_waiting = self._unreachable or verification.prepared or "dropped_at_s" in gap
        is_waiting = is_waiting or not self._importer.is_settled
        self._is_used = bool(checked or gids)
        self._may_rest = not is_waiting and is_settled(
            state, {}, rechecker.comparisons.values(), now
        )

    def _new_findings(
        self,
        verification: VerificationResult,
        rechecker: Rechecker,
        saved: Mapping[str, Any],
        now: datetime,
    ) -> list[AtomicityFinding]:
        """Recheck audited transactions, and return all findings that are not stored yet."""
        errors = {using: error for using, (error, _retry_at) in self._unreachable.items()}
        was_reauditing = rechecker.is_reauditing
        found = [*verification.findings, *rechecker.step(self._databases, errors, saved, now)]
        findings = audit_queries.without_recorded(self._using, found)
        if findings and not was_reauditing and not rechecker.is_reauditing:
            rechecker.reaudit()  # whatever tore these transactions may have torn others
        return findings

    def _state(
        self, gap: Mapping[str, Any], *, lagging: bool, reauditing: bool, unused: bool
    ) -> tuple[VerdictState, str]:
        if self._unreachable:
            reasons = [error for error, _retry_at in self._unreachable.values()]
            return VerdictState.UNPROVEN, "cannot see " + "; ".join(sorted(reasons))
        if errors := sorted(self._importer.errors.values()):
            return VerdictState.UNPROVEN, "cannot import commits: " + "; ".join(errors)
        if self._importer.doubt:
            return VerdictState.UNPROVEN, self._importer.doubt
        if "dropped_at_s" in gap:
            return VerdictState.UNPROVEN, "transactions were pruned before they were audited"
        if lagging:
            return VerdictState.CHECKING, (
                f"transactions that ended more than {LAG_MAX_S} s ago are not audited yet"
            )
        if reauditing:
            return VerdictState.CHECKING, "recent transactions are being audited again"
        if unused:
            return VerdictState.UNPROVEN, "nothing has ended yet"
        return VerdictState.HOLDS, ""

    def _evidence(
        self, verification: VerificationResult, in_doubt_branches: Sequence[InDoubtBranch]
    ) -> dict[str, Any]:
        prepared: dict[str, int] = dict.fromkeys(self._databases, 0)
        for branch in verification.prepared:
            prepared[branch.using] = prepared.get(branch.using, 0) + 1
        return {
            "databases": {
                using: {
                    "seen": using not in self._unreachable,
                    "reason": self._unreachable[using][0] if using in self._unreachable else "",
                    "prepared": count,
                }
                for using, count in sorted(prepared.items())
            },
            "in_doubt_total": len(in_doubt_branches),
            "in_doubt": [
                _as_evidence(in_doubt) for in_doubt in in_doubt_branches[:IN_DOUBT_SHOWN_MAX]
            ],
        }


def _gap(saved: Mapping[str, Any], dropped: int) -> dict[str, Any]:
    """Report how many transactions the sweeper pruned before they could be audited.

    The count is under the key `dropped`. If it rose within the last `GAP_REPORTED_FOR`,
    `dropped_at_s` gives the time at which the auditor noticed that, in epoch seconds.
    """
    now_s = clock.time_ns() // 10**9
    at_s = now_s if dropped > saved.get("dropped", 0) else saved.get("dropped_at_s", 0)
    is_recent = now_s - at_s <= GAP_REPORTED_FOR.total_seconds()
    return {"dropped": dropped} | ({"dropped_at_s": at_s} if is_recent else {})


def _needs_attention(in_doubt: InDoubtBranch) -> bool:
    is_orphan = not (in_doubt.has_row or in_doubt.has_decider)
    return in_doubt.age_s > IN_DOUBT_AGE_S or is_orphan or _outlived_transaction(in_doubt)


def _outlived_transaction(in_doubt: InDoubtBranch) -> bool:
    if in_doubt.has_decider:  # its row may have been imported since, with the decision's time
        return False
    return in_doubt.ended_age_s is not None and in_doubt.ended_age_s > LEFT_PREPARED_S


def _as_evidence(in_doubt: InDoubtBranch) -> dict[str, Any]:
    return {
        "branch_gid": in_doubt.branch_gid,
        "database": in_doubt.using,
        "age_s": round(in_doubt.age_s, 1),
        "transaction": (in_doubt.outcome or "undecided") if in_doubt.has_row else "unknown",
        "ended": in_doubt.ended_age_s is not None,
    }


def _left_prepared_violation(in_doubt: InDoubtBranch) -> ViolationRow:
    parsed = parse_branch_gid(in_doubt.branch_gid)
    assert parsed is not None
    gid, seq = parsed
    return ViolationRow(
        subject=gid,
        ordinal=seq,
        kind=AtomicityViolationKind.LEFT_PREPARED.value,
        sentence=f"branch {seq} is still prepared on {in_doubt.using} long after the end",
        evidence=_as_evidence(in_doubt),
    )


def _as_violation(finding: AtomicityFinding) -> ViolationRow:
    return ViolationRow(
        subject=finding.gid,
        ordinal=finding.seq,
        kind=finding.kind.value,
        sentence=finding.sentence,
        evidence=finding.evidence,
    )
