"""Adds up the recent runs of each task name, from their rows and the sweeper's rollups."""

from collections.abc import Mapping
from typing import Final

from coordination.celery_outbox.core.run_tallies import OUTCOMES, Period, split
from coordination.celery_outbox.operator import rollups
from coordination.celery_outbox.operator.databases import now_us
from coordination.celery_outbox.operator.ended_runs import EndedRuns, TalliedRuns, join
from coordination.celery_outbox.tables import CeleryRollup
from coordination.connections.django_db.introspection import has_table

SUMMARY_ROWS: Final = 100_000
"""The rows of an outcome that a summary reads at most. Only a stopped sweeper leaves it as many."""
RUNNING: Final = "running"


def recent_runs(
    using: str, *, period_us: int, limit: int, not_before_us: int = 0
) -> dict[str, TalliedRuns]:
    """Return the tallies of each of the `OUTCOMES` in the last `period_us`, and of `RUNNING`."""
    ended = EndedRuns(using=using, now_us=now_us(using))
    period = Period(max(ended.now_us - period_us, not_before_us), ended.now_us + 1)
    found = {outcome: _of_outcome(ended, outcome, period, limit) for outcome in OUTCOMES}
    return found | {RUNNING: ended.tally_running(limit=limit)}


def _of_outcome(ended: EndedRuns, outcome: str, period: Period, limit: int) -> TalliedRuns:
    saved, saved_runs = _saved_tallies(ended.using, outcome, period)
    # Rows come first, because only they show what an operator has done to a failed task since.
    if saved_runs < limit - 2 * rollups.ROLLUP_ROWS:
        found = ended.tally(OUTCOMES[outcome], period, limit=limit)
        if not (found.complete_from_us and saved):
            return found
    parts = []
    for part in split(period, list(saved)):
        if part in saved:
            parts.append(rollups.to_runs(saved[part]))
            continue
        parts.append(ended.tally(OUTCOMES[outcome], part, limit=limit))
        if parts[-1].complete_from_us:
            break
    return join(parts)


def _saved_tallies(using: str, outcome: str, period: Period) -> tuple[Mapping[Period, str], int]:
    """Return the rollups within a period, and the number of their runs."""
    if not has_table(using, CeleryRollup._meta.db_table):
        return {}, 0
    within = rollups.saved(using, outcome).filter(
        until_us__gt=period.from_us, from_us__gte=period.from_us
    )
    found = list(within.values_list("from_us", "until_us", "tallies", "runs", named=True))
    tallies = {Period(each.from_us, each.until_us): each.tallies for each in found}
    return tallies, sum(each.runs for each in found)
