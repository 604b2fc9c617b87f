"""Audits lock events for conflicting holders: checks each new event once and saves the result."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict

from coordination.base.observer.guarantee_checks.audit_pass import AuditPass
from coordination.base.observer.guarantee_checks.auditor import (
    AuditSpec,
    HistoryAuditor,
    PassResult,
)
from coordination.base.observer.storage import record_moves
from coordination.connections.django_db.database import Statement
from coordination.kernel.events import StoreEvent
from coordination.kernel.violations import Finding
from coordination.locks.observe.checker import LockAuditCounts, LockAuditState, check_event
from coordination.locks.observe.projection import OBJECT
from coordination.locks.observe.records import LockRecord

VERDICT = "mutual_exclusion"
AUDIT = "lock-audit"
STALE_WRITES_MAX = 100_000
"""The auditor counts at most this many rejected stale writes, which keeps the query cheap."""
COUNT_STALE_WRITES = f"""
SELECT count(*) FROM
    (SELECT FROM concord_lock_refusal WHERE what <> 'release' LIMIT {STALE_WRITES_MAX}) refused
"""  # noqa: S608
_VIOLATED = f"""ARRAY(
    SELECT gid FROM concord_violation WHERE verdict = '{VERDICT}' AND acknowledged_at IS NULL)"""  # noqa: S608
UNPACK_VIOLATED = record_moves.remove_sql(
    LockRecord.packing,
    batches=LockRecord.packing.has_names(_VIOLATED),
    records=f"r.key = ANY({_VIOLATED})",
    to_rows=True,
)


class LockAuditor(HistoryAuditor[LockAuditState]):
    """Audits the lock events in one database."""

    spec = AuditSpec(
        object_type=OBJECT,
        verdict=VERDICT,
        cursor=AUDIT,
        records_table="concord_lock_record",
        before_flagging=(Statement(UNPACK_VIOLATED),),
        failpoint="lock-audit.commit.before",
        checked_count="grants",
        activity="grant",
    )
    extra_statements = (Statement(COUNT_STALE_WRITES),)
    extra_wakes_on = ("(SELECT max(at) FROM concord_lock_refusal)",)

    def check(
        self, audit_pass: AuditPass, events: Sequence[StoreEvent], states: dict[str, LockAuditState]
    ) -> PassResult[LockAuditState]:
        """Check the lock events in order for violations of mutual exclusion.

        The result also reports, under `evidence`, how many writes were rejected for a stale fencing
        token.
        """
        counts, findings = LockAuditCounts(), list[Finding]()
        for event in events:
            findings += check_event(states[event.name], event, counts)
            self.comparer.follow(states[event.name], event)
        # This covers the writes that could be recorded and are still within retention.
        (stale_writes,) = audit_pass.extra_results
        return PassResult(
            states=states,
            counts=asdict(counts),
            findings=findings,
            evidence={"stale_writes_refused": stale_writes.rows[0][0]},
        )
