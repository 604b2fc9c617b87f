"""Finds prepared branches that have no transaction. Does no I/O."""

from collections.abc import Collection, Iterator
from typing import Any, Final

from coordination.health.causes import Cause
from coordination.health.facts import CoordinatorFacts
from coordination.health.types import HealthStatus, Problem, ProblemKey

SQL: Final = """
SELECT d.key AS alias, sum((d.value->>'count')::int) AS count,
    min((d.value->>'since_ms')::bigint) AS since_ms, min(d.value->>'gid') AS gid
FROM concord_verdict v, jsonb_each(v.evidence->'orphans') AS node, jsonb_each(node.value) AS d
WHERE v.name = 'atomicity' GROUP BY d.key"""
"""Reads what the atomicity auditor of each node last saw in each database."""


def find(
    rows: list[dict[str, Any]], _facts: CoordinatorFacts, _ongoing: Collection[ProblemKey]
) -> Iterator[Problem]:
    """Yield the problems that the rows of `SQL` show."""
    for row in rows:
        yield Problem(
            cause=Cause.ORPHAN_BRANCH,
            subject=row["alias"],
            status=HealthStatus.DEGRADED,
            params={"count": row["count"], "gid": row["gid"]},
            since_ms=row["since_ms"],
        )
