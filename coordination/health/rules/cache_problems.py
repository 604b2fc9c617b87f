"""Finds the write-back caches whose source has rejected acknowledged changes. Does no I/O."""

from collections.abc import Collection, Iterator
from typing import Any, Final

from coordination.health import thresholds
from coordination.health.facts import CoordinatorFacts
from coordination.health.types import AffectedObject, Cause, HealthStatus, Problem, ProblemKey

SQL: Final = """
SELECT key, journal->'dead' AS dead, coalesce(journal->'new_dead', '0') AS new_dead
FROM concord_cache_record
WHERE (journal->>'dead')::bigint > 0 AND seen_at > statement_timestamp() - interval '5 minutes'
ORDER BY key"""


def find(
    rows: list[dict[str, Any]], facts: CoordinatorFacts, ongoing: Collection[ProblemKey]
) -> Iterator[Problem]:
    """Yield a problem for each cache whose dead letters grow, and a notice for the others."""
    if facts.observer.is_stale:
        return
    for row in rows:
        alias = row["key"]
        is_ongoing = (Cause.CACHE_DEAD_LETTERS, alias) in ongoing
        limit = thresholds.NEW_DEAD_LETTERS_TO_CLEAR if is_ongoing else thresholds.NEW_DEAD_LETTERS
        grows = row["new_dead"] >= limit
        affected = [AffectedObject("cache", alias, alias)]
        yield Problem(
            cause=Cause.CACHE_DEAD_LETTERS,
            subject=alias,
            status=HealthStatus.DEGRADED if grows else HealthStatus.OK,
            params={"count": row["dead"], "grows": grows, "affected": affected},
        )
