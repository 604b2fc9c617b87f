"""Audits counters: checks their change events, and that the events add up to the stored values.

Each event is checked only once. The audit's result (its verdict) is saved under the name
`counter_history`.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict, replace

from coordination import conf
from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement
from coordination.counters.core.events import counter_key, parse_counter_key
from coordination.counters.observe.audit_state import AUDIT_STATES
from coordination.counters.observe.checker import CounterAuditCounts, CounterAuditState, check_event
from coordination.counters.observe.projection import OBJECT
from coordination.counters.observe.store_comparison import StoreComparer, StoreComparisonResult
from coordination.kernel.events import StoreEvent
from coordination.kernel.violations import Finding
from coordination.observing.audit.auditor import AuditPass, AuditSpec, HistoryAuditor, PassResult
from coordination.observing.audit.violations import ORDINAL_MAX, ViolationRow
from coordination.observing.event_log import EVENT_COLUMNS, event_from_row, object_type_condition

VERDICT = "counter_history"
AUDIT = "counter-audit"
ORDINALS_PER_SHARD = 500
"""The size of the range of `ViolationRow.ordinal` values that each shard of a counter may use.

The violations of all shards are saved under one counter and told apart by `ordinal`, so the shards'
ranges must not overlap.
"""
_DUPLICATE_OF = "duplicate_of"

# Selects each event with the version that first counted its op id, within the op id's TTL and the
# same stream generation (`era`): a store may count again what it has lost. `version + 0` matches no
# index, so that PostgreSQL looks up the op id instead of scanning the counter's events in order.
EVENTS = f"""
SELECT (SELECT min(f.version + 0) FROM concord_event f
        WHERE f.object = 'counter' AND f.name = e.name AND f.data->>'id' = e.data->>'id'
            AND f.version + 0 < e.version AND f.at > e.at - %s * interval '1 ms'
            AND coalesce(f.data->>'era', '0') = coalesce(e.data->>'era', '0')) AS duplicate_of,
    {EVENT_COLUMNS}
FROM concord_event e WHERE seq > %s AND seq <= %s AND {object_type_condition(OBJECT)} ORDER BY seq
"""  # noqa: S608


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
    state_table = AUDIT_STATES

    def __init__(
        self,
        using: str,
        *,
        stores: Sequence[str],
        comparer: StoreComparer | None = None,
        unmonitored: Sequence[str] = (),
    ) -> None:
        """Set up the auditor for the counter events in the database `using`.

        `stores` are the aliases of the stores whose events must be imported into that database.
        `unmonitored` are the aliases of the stores whose events the observer cannot read. The
        audit's result lists the unmonitored stores as not audited.
        """
        super().__init__(using, stores=stores)
        self._comparer, self._unmonitored = comparer, unmonitored

    def read_events(self, audit_pass: AuditPass) -> list[StoreEvent]:
        """Return the counter events that this run of the audit must check.

        If an earlier event has the same op id (idempotency key), the later event's `data` is marked
        as a duplicate.
        """
        params = (conf.current().op_id_ttl_ms, audit_pass.after, audit_pass.until)
        events = []
        for row in database.run(self.using, Statement(EVENTS, params))[0].rows:
            event = event_from_row(row)
            if row[0] is not None:
                event = replace(event, data={**event.data, _DUPLICATE_OF: row[0]})
            events.append(event)
        return events

    def check(
        self,
        audit_pass: AuditPass,
        events: Sequence[StoreEvent],
        states: dict[str, CounterAuditState],
    ) -> PassResult[CounterAuditState]:
        """Check the events for violations.

        If the auditor has caught up with all events, also compare some counters with their values
        in the stores.
        """
        counts, findings = CounterAuditCounts(), list[Finding]()
        for event in events:
            first = event.data.get(_DUPLICATE_OF)
            duplicate = "" if first is None else f"recorded as event {first} before"
            findings += check_event(states[event.name], event, counts, duplicate=duplicate)
        comparison = StoreComparisonResult()
        if self._comparer is not None and audit_pass.is_caught_up:
            comparison = self._comparer.step(just_changed=states)
        previous, new = audit_pass.evidence, comparison.evidence
        compared = previous.get("compared_with_stores", 0) + new.get("compared", 0)
        evidence = {
            "compared_with_stores": compared,
            "not_compared": new.get("not_compared", previous.get("not_compared", "")),
        }
        if self._unmonitored:
            evidence["stores_not_seen"] = ", ".join(self._unmonitored)
        return PassResult(
            states={**states, **comparison.corrected},
            counts=asdict(counts),
            findings=[*findings, *comparison.findings],
            evidence=evidence,
        )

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
