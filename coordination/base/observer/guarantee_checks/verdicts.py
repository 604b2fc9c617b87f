"""Saves a verdict. Every auditor uses this, so that one rule decides whether a guarantee holds."""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping
from datetime import datetime, timedelta
from typing import Any, Final

from coordination.base.observer.guarantee_checks.comparisons import Comparison, as_evidence
from coordination.base.observer.guarantee_checks.queries import PERIOD_S, is_within
from coordination.base.observer.losses.reports import lost_stores_sql
from coordination.base.observer.stored_format import FORMAT_FENCE
from coordination.base.observer.verdict_state import VerdictState
from coordination.connections.django_db.database import Statement

GAP_REPORTED_FOR: Final = timedelta(seconds=60)
IDLE_PASS_S: Final = 10.0
"""The rest of an auditor that needs a whole pass to compare its records with the stores."""

_SAVE: Final = f"""
WITH given (name, state, reason, checked, since, period_s, evidence) AS (
    VALUES (%(name)s, %(state)s, %(reason)s, %(checked)s::bigint, %(since)s::timestamptz,
        %(period_s)s::float8, %(evidence)s::jsonb)
), totals AS (
    SELECT count(*) FILTER (WHERE acknowledged_at IS NULL) AS violations,
        count(acknowledged_at) AS acknowledged
    FROM concord_violation, given WHERE verdict = given.name
), loss AS (
    SELECT 'a data loss in ' || {lost_stores_sql("given.name")} || ' is unacknowledged' AS lost
    FROM given
)
INSERT INTO concord_verdict AS v (name, state, reason, checked, violations, acknowledged,
    window_start, checked_at, period_s, evidence)
SELECT name,
    CASE WHEN violations > 0 THEN 'VIOLATED' WHEN lost IS NOT NULL THEN 'UNPROVEN' ELSE state END,
    coalesce(lost, reason), coalesce(checked, 0), violations, acknowledged, since,
    clock_timestamp(), period_s, evidence
FROM given, totals, loss WHERE {FORMAT_FENCE}
ON CONFLICT (name) DO UPDATE SET
    state = excluded.state, reason = excluded.reason,
    checked = coalesce((SELECT checked FROM given), v.checked),
    violations = excluded.violations, acknowledged = excluded.acknowledged,
    window_start = coalesce(v.window_start, excluded.window_start),
    checked_at = excluded.checked_at, period_s = excluded.period_s,
    evidence = CASE WHEN (SELECT checked FROM given) IS NULL
        THEN v.evidence || excluded.evidence ELSE excluded.evidence END
"""  # noqa: S608


def is_settled(
    state: VerdictState,
    evidence: Mapping[str, Any],
    comparisons: Collection[Comparison],
    now: datetime,
) -> bool:
    """Return whether a conclusion waits for nothing, so that its auditor may rest."""
    return (
        state is not VerdictState.CHECKING
        and not evidence.get("stores")
        and not is_within(evidence.get("last_gap_at"), GAP_REPORTED_FOR, now)
        and all(each.is_complete(now) and not (each.error or each.after) for each in comparisons)
    )


def save_verdict(
    name: str,
    state: VerdictState,
    reason: str,
    *,
    comparisons: Collection[Comparison],
    now: datetime,
    checked: int | None,
    since: datetime | None,
    evidence: Mapping[str, Any],
) -> Statement:
    """Return the statement that saves an auditor's conclusion. Run it after saving the findings.

    HOLDS is withheld unless all `comparisons` are recent and all losses are acknowledged. An
    unacknowledged violation makes any state VIOLATED. The evidence's entry `overdue` gives health
    the reason if a comparison is late.

    `checked` is None if another statement keeps the row's totals. `evidence` is then merged into
    the saved evidence instead of replacing it.
    """
    overdue = "; ".join(filter(None, (each.overdue_reason(now) for each in comparisons)))
    incomplete = ", ".join(each.store for each in comparisons if not each.is_complete(now))
    if overdue and state is not VerdictState.UNPROVEN:
        state, reason = VerdictState.UNPROVEN, overdue
    elif incomplete and state is VerdictState.HOLDS:
        state = VerdictState.CHECKING
        reason = f"some records have not been compared with store {incomplete} yet"
    params = {
        "name": name,
        "state": state.value,
        "reason": reason,
        "checked": checked,
        "since": since,
        "period_s": PERIOD_S,
        "evidence": json.dumps({**evidence, **as_evidence(comparisons), "overdue": overdue}),
    }
    return Statement(_SAVE, params)
