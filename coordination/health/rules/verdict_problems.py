"""Finds the verdicts that a running observer does not keep up to date. Does no I/O."""

from collections.abc import Collection, Iterator
from typing import Any, Final

from django.conf import settings

from coordination import conf
from coordination.health import thresholds
from coordination.health.facts import CoordinatorFacts
from coordination.health.sql import sql_ago, sql_ms
from coordination.health.types import Cause, HealthStatus, Problem, ProblemKey
from coordination.observing.losses.reports import cache_subject
from coordination.supervisor import project

SQL: Final = f"""
SELECT name, evidence->>'overdue' AS reason, {sql_ms("checked_at")} AS checked_ms,
    jsonb_path_query_array(evidence, '$.comparisons[*].store') AS stores
FROM concord_verdict
WHERE evidence->>'overdue' <> '' OR checked_at < {sql_ago(thresholds.VERDICT_MS)}"""  # noqa: S608


def find(
    rows: list[dict[str, Any]], facts: CoordinatorFacts, _ongoing: Collection[ProblemKey]
) -> Iterator[Problem]:
    """Yield a problem for each verdict whose comparison is late, or whose auditor has stopped."""
    if facts.observer.is_stale:
        return
    configured = {*conf.current().stores, *settings.DATABASES}
    configured |= set(map(cache_subject, project.cache_aliases()))
    for row in rows:
        has_stopped = facts.now_ms - row["checked_ms"] > thresholds.VERDICT_MS
        # A verdict's row stays behind when the last of its stores is removed from the settings.
        if not has_stopped or any(store in configured for store in row["stores"]):
            yield Problem(
                cause=Cause.VERDICT_OVERDUE,
                subject=row["name"],
                status=HealthStatus.DEGRADED,
                params={"reason": "" if has_stopped else row["reason"]},
                since_ms=row["checked_ms"] if has_stopped else None,
            )
