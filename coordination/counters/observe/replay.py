"""Checks the whole retained history of all counters again, without saving anything."""

from __future__ import annotations

from dataclasses import asdict

from coordination import conf
from coordination.base.observer.guarantee_checks.replay import (
    ReplayResult,
    replay_result,
    retained_events,
)
from coordination.counters.observe.checker import CounterAuditCounts, CounterAuditState, check_event
from coordination.counters.observe.projection import OBJECT
from coordination.counters.observe.recent_op_ids import RecentOpIds
from coordination.kernel.violations import Finding

OP_IDS_REMEMBERED = 2_000_000


def replay(using: str) -> ReplayResult:
    """Audit the retained events of all counters again, and return the result without saving it.

    Events that the observer process has not yet given a sequence number are skipped.
    """
    counts, findings = CounterAuditCounts(), list[Finding]()
    states: dict[str, CounterAuditState] = {}
    op_ids = RecentOpIds(ttl_ms=conf.current().op_id_ttl_ms, capacity=OP_IDS_REMEMBERED)
    for event in retained_events(using, OBJECT):
        if event.name not in states:
            states[event.name] = CounterAuditState(event.name)
        findings += check_event(states[event.name], event, counts, duplicate=op_ids.check(event))
    return replay_result(asdict(counts), findings, last="last_change_us")
