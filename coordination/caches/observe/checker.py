"""The cache check of `concord verify`: looks for overly stale reads and lost writes. Read-only."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from coordination.base.observer.guarantee_checks.replay import ReplayResult
from coordination.caches.core.staleness_check import COUNTER_FIELDS, check_balance, diff_reports
from coordination.caches.observe.auditor import AuditTarget
from coordination.exceptions import CoordinationError


def check_cache_reports(caches: Sequence[AuditTarget]) -> ReplayResult:
    """Check the last minute's staleness reports for violations, and write-back caches for lost
    writes.
    """
    counts = dict.fromkeys(COUNTER_FIELDS, 0)
    findings: list[dict[str, Any]] = []
    unreadable = []
    for cache in caches:
        try:
            delta = diff_reports({}, cache.reports())
            missing = check_balance(None, cache.journal(None)[0])
        except CoordinationError as error:
            unreadable.append(f"{cache.alias}: {error}")
            continue
        counts = {name: counts[name] + delta.increases[name] for name in COUNTER_FIELDS}
        findings += [
            {
                "key": cache.alias,
                "kind": finding.kind,
                "sentence": finding.summary,
                "evidence": dict(finding.evidence),
            }
            for finding in (*delta.findings, *missing)
        ]
    return ReplayResult(
        counts=counts, findings=findings, skipped={"unread": unreadable}, unproven=bool(unreadable)
    )
