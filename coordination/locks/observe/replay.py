"""Checks the whole recorded lock history again for violated guarantees. Saves nothing."""

from __future__ import annotations

from dataclasses import asdict

from coordination.base.observer.guarantee_checks.replay import (
    ReplayResult,
    replay_result,
    retained_events,
)
from coordination.kernel.violations import Finding
from coordination.locks.observe.checker import LockAuditCounts, LockAuditState, check_event
from coordination.locks.observe.projection import OBJECT


def replay_lock_history(using: str) -> ReplayResult:
    """Run the mutual exclusion checker over the stored lock history, and return its findings.

    This covers every lock event that the observer has processed and that has not been pruned.
    """
    counts, findings = LockAuditCounts(), list[Finding]()
    states: dict[str, LockAuditState] = {}
    for event in retained_events(using, OBJECT):
        if event.name not in states:
            states[event.name] = LockAuditState(event.name)
        findings += check_event(states[event.name], event, counts)
    return replay_result(asdict(counts), findings, last="last_grant_us")
