"""Finds stores that have lost data, and events that were dropped unchecked. Does no I/O."""

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from itertools import groupby
from operator import itemgetter
from typing import Any, Final

from coordination.health import thresholds
from coordination.health.facts import CoordinatorFacts
from coordination.health.object_names import name_in
from coordination.health.sql import sql_ms
from coordination.health.types import AffectedObject, Cause, HealthStatus, Problem, ProblemKey

REPORTS_MAX: Final = 200
"""How many of a store's reports the health check reads."""

COLUMNS: Final = f"""id, store, kind, lost, unproven, names, {sql_ms("since")} AS since_ms,
    {sql_ms("until")} AS until_ms, {sql_ms("found_at")} AS found_ms"""
SQL: Final = f"""
SELECT report.*
FROM unnest(ARRAY(SELECT DISTINCT store FROM concord_loss WHERE acknowledged_at IS NULL)) s(name),
LATERAL (SELECT {COLUMNS} FROM concord_loss WHERE store = s.name AND acknowledged_at IS NULL
    ORDER BY id LIMIT {REPORTS_MAX}) AS report"""  # noqa: S608

# A loss leaves a gap too, but is reported as a loss.
GAPS_SQL: Final = """
SELECT name FROM concord_verdict, CAST(evidence->>'last_gap_at' AS timestamptz) AS gap_at
WHERE name <> 'cache_staleness' AND gap_at > statement_timestamp() - interval '1 day'
    AND NOT EXISTS (SELECT FROM concord_loss WHERE unproven ? name
        AND coalesce(acknowledged_at, 'infinity') > gap_at - interval '1 minute')"""


def find(
    rows: list[dict[str, Any]], _facts: CoordinatorFacts, _ongoing: Collection[ProblemKey]
) -> Iterator[Problem]:
    """Yield a problem for each store in the rows of `SQL`."""
    for _, reports in groupby(sorted(rows, key=itemgetter("store", "id")), itemgetter("store")):
        yield summarize(list(reports))


def summarize(reports: Sequence[Mapping[str, Any]]) -> Problem:
    """Merge one store's reports, each with the fields of `COLUMNS`, into a problem."""
    lost: Counter[str] = Counter()
    for report in reports:
        lost.update(report["lost"])
    names = list(dict.fromkeys(tuple(name) for each in reports for name in each["names"]))
    starts = [each["since_ms"] for each in reports if each["since_ms"]]
    is_total = any(each["kind"] == "emptied" and not each["since_ms"] for each in reports)
    return Problem(
        cause=Cause.DATA_LOST,
        subject=reports[0]["store"],
        status=HealthStatus.DEGRADED,
        since_ms=min(each["found_ms"] for each in reports),
        params={
            "kinds": sorted({each["kind"] for each in reports}),
            "from_ms": None if is_total else min(starts, default=None),
            "until_ms": max(each["until_ms"] for each in reports),
            "lost": dict(lost),
            "unproven": sorted({name for each in reports for name in each["unproven"]}),
            "affected": [
                AffectedObject(kind, key, name_in(kind, key))
                for kind, key in names[: thresholds.AFFECTED_MAX]
            ],
        },
    )


def find_gaps(
    rows: list[dict[str, Any]], _facts: CoordinatorFacts, _ongoing: Collection[ProblemKey]
) -> Iterator[Problem]:
    """Yield the notice for the rows of `GAPS_SQL`."""
    params = {"unproven": sorted(row["name"] for row in rows)}
    yield Problem(cause=Cause.EVENTS_DROPPED, status=HealthStatus.OK, params=params)
