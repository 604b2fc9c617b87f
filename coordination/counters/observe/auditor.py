"""Audits counters: checks their change events, and that the events add up to the stored values.

Each event is checked only once. The audit's result (its verdict) is saved under the name
`counter_history`.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict

from coordination import conf
from coordination.base.observer.guarantee_checks.audit_pass import AuditPass
from coordination.base.observer.guarantee_checks.auditor import (
    PASS_EVENTS_MAX,
    AuditSpec,
    HistoryAuditor,
    PassResult,
)
from coordination.base.observer.guarantee_checks.violations import ORDINAL_MAX, ViolationRow
from coordination.base.observer.storage.reading import read_events
from coordination.counters.core.events import counter_key, parse_counter_key
from coordination.counters.observe.checker import CounterAuditCounts, CounterAuditState, check_event
from coordination.counters.observe.projection import OBJECT
from coordination.counters.observe.recent_op_ids import RecentOpIds
from coordination.counters.observe.store_comparison import CounterComparer
from coordination.kernel.events import StoreEvent
from coordination.kernel.timestamps import to_us
from coordination.kernel.violations import Finding

VERDICT = "counter_history"
AUDIT = "counter-audit"
ORDINALS_PER_SHARD = 500
"""The size of the range of `ViolationRow.ordinal` values that each shard of a counter may use.

The violations of all shards are saved under one counter and told apart by `ordinal`, so the shards'
ranges must not overlap.
"""
OP_IDS_REMEMBERED = 200_000
"""The auditor finds an op id that was counted twice within this many events."""


class CounterAuditor(HistoryAuditor[CounterAuditState]):
    """Audits the counters whose events are in the database `using`."""

    spec = AuditSpec(
        object_type=OBJECT,
        verdict=VERDICT,
        cursor=AUDIT,
        records_table="concord_counter_record",
        failpoint="counter-audit.commit.before",
        checked_count="changes",
        activity="change",
    )

    def __init__(
        self,
        using: str,
        *,
        stores: Sequence[str],
        comparer: CounterComparer,
        unmonitored: Sequence[str] = (),
    ) -> None:
        """Set up the auditor for the counter events in the database `using`.

        `stores` are the aliases of the stores whose events must be imported into that database.
        `unmonitored` are the aliases of the stores whose events the observer cannot read. The
        audit's result lists the unmonitored stores as not audited.
        """
        super().__init__(using, stores=stores, comparer=comparer)
        self._unmonitored = unmonitored
        self._op_ids = RecentOpIds(ttl_ms=conf.current().op_id_ttl_ms, capacity=OP_IDS_REMEMBERED)
        self._remembered_until = 0

    def check(
        self,
        audit_pass: AuditPass,
        events: Sequence[StoreEvent],
        states: dict[str, CounterAuditState],
    ) -> PassResult[CounterAuditState]:
        """Check the counter events for violations, such as a change that was applied twice."""
        counts, findings = CounterAuditCounts(), list[Finding]()
        self._remember_op_ids(audit_pass.after)
        for event in events:
            duplicate = self._op_ids.check(event)
            findings += check_event(states[event.name], event, counts, duplicate=duplicate)
            self.comparer.follow(states[event.name], event)
        self._remembered_until = audit_pass.until
        if audit_pass.is_caught_up:
            self._op_ids.expire(now_us=to_us(audit_pass.now))
        evidence = {"stores_not_seen": ", ".join(self._unmonitored)} if self._unmonitored else {}
        return PassResult(
            states=states, counts=asdict(counts), findings=findings, evidence=evidence
        )

    def _remember_op_ids(self, until: int) -> None:
        """Load the op ids of recent events up to position `until`, to detect later duplicates.

        This reads only events that this instance has not seen, because they were checked by another
        process or before a restart.
        """
        start = max(self._remembered_until, until - OP_IDS_REMEMBERED)
        for after in range(start, until, PASS_EVENTS_MAX):
            for event in read_events(
                self.using, after, min(until, after + PASS_EVENTS_MAX), OBJECT
            ):
                self._op_ids.check(event)

    def record_key(self, key: str) -> str:
        """Return the key of the whole counter, given that of one shard."""
        return counter_key(*parse_counter_key(key)[:2])

    def violation_row(self, finding: Finding) -> ViolationRow:
        """Convert a violation found in one shard of a counter into the row to store.

        The row is filed under the whole counter, not under the shard.
        """
        store, name, shard = parse_counter_key(finding.key)
        ordinal = shard * ORDINALS_PER_SHARD + min(finding.ordinal, ORDINALS_PER_SHARD - 1)
        return ViolationRow(
            subject=counter_key(store, name),
            ordinal=min(ordinal, ORDINAL_MAX),
            kind=finding.kind.value,
            sentence=f"Row {shard}: {finding.sentence}" if shard else finding.sentence,
            evidence=finding.evidence,
        )
