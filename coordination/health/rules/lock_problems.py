"""Finds locks whose waiters keep timing out behind one holder. Does no I/O."""

from collections.abc import Collection, Iterator
from typing import Any, Final

from coordination.health.facts import CoordinatorFacts
from coordination.health.sql import sql_ago, sql_ms
from coordination.health.types import AffectedObject, Cause, HealthStatus, Problem, ProblemKey

TIMEOUTS_MIN: Final = 3
LASTING_MS: Final = 30_000
"""The time from the first timeout to the last. A single burst of timeouts is not a problem."""
QUIET_MS: Final = 120_000
"""The problem ends after this long without a timeout, plus twice the usual time between two.

A job that times out every ten minutes therefore keeps one incident open.
"""
QUIET_MS_MAX: Final = 2 * 86_400_000
LOCKS_MAX: Final = 20

# The rule is in the query, so that merely contended locks cannot crowd out a stuck one.
SQL: Final = f"""
SELECT r.key, r.name, r.holding, h.* FROM concord_lock_record r, LATERAL (
    SELECT owner, count, first_ms
    FROM unnest(ARRAY(SELECT jsonb_array_elements(r.holders))) AS holder,
        jsonb_to_record(holder) AS x(owner text, until timestamptz, timeouts jsonb),
        jsonb_to_record(timeouts) AS t(count int, first_ms bigint, last_ms bigint)
    WHERE x.until > statement_timestamp() AND count >= {TIMEOUTS_MIN}
        AND last_ms - first_ms >= {LASTING_MS} AND {sql_ms("statement_timestamp()")} - last_ms
            < {QUIET_MS} + 2 * (last_ms - first_ms) / greatest(count - 1, 1)
    ORDER BY count DESC LIMIT 1) AS h
WHERE r.timed_out_at > {sql_ago(QUIET_MS_MAX)} ORDER BY first_ms, key LIMIT {LOCKS_MAX}
"""  # noqa: S608 - only constants are interpolated


def find(
    rows: list[dict[str, Any]], facts: CoordinatorFacts, _ongoing: Collection[ProblemKey]
) -> Iterator[Problem]:
    """Yield a problem for each row of `SQL`."""
    if facts.observer.is_stale:
        return
    for row in rows:
        yield Problem(
            cause=Cause.LOCK_STUCK,
            subject=row["key"],
            status=HealthStatus.DEGRADED,
            params={
                "count": row["count"],
                "owner": row["owner"],
                "holding": row["holding"],
                "affected": [AffectedObject("lock", row["key"], row["name"])],
            },
            since_ms=row["first_ms"],
        )
