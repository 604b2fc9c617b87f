"""Adds up the recent runs of each task name, from their rows and the sweeper's rollups."""

from collections.abc import Iterator, Mapping
from typing import Final

from coordination.celery_outbox.core.run_tallies import OUTCOMES, Period, split
from coordination.celery_outbox.core.states import CeleryState
from coordination.celery_outbox.operator import rollups
from coordination.celery_outbox.operator.databases import now_us
from coordination.celery_outbox.operator.ended_runs import EndedRuns, TalliedRuns, join
from coordination.celery_outbox.tables import CeleryRollup
from coordination.connections.django_db.introspection import has_table

SUMMARY_ROWS: Final = 100_000
"""The rows of a state that a summary reads at most, if no rollup covers them."""
RUNNING: Final = "running"

_Rollups = Mapping[Period, TalliedRuns]


def recent_runs(
    using: str, *, period_us: int, limit: int, not_before_us: int = 0
) -> dict[str, TalliedRuns]:
    """Return the tallies of each of the `OUTCOMES` in the last `period_us`, and of `RUNNING`."""
    ended = EndedRuns(using=using, now_us=now_us(using))
    period = Period(max(ended.now_us - period_us, not_before_us), ended.now_us + 1)
    found = {outcome: _of_outcome(ended, outcome, period, limit) for outcome in OUTCOMES}
    return found | {RUNNING: ended.tally_running(limit=limit)}


def _of_outcome(ended: EndedRuns, outcome: str, period: Period, limit: int) -> TalliedRuns:
    saved = _read_rollups(ended.using, outcome, period)
    saved_runs = sum(tally.runs for runs in saved.values() for _group, tally in runs.tallies)
    is_checkable = saved_runs < limit - 2 * rollups.ROLLUP_ROWS
    found = []
    for state in OUTCOMES[outcome]:
        of_state = {part: runs.only(state) for part, runs in saved.items()}
        if is_checkable and not _is_current(ended, state, of_state, limit):
            from_rows = ended.tally([state], period, limit=limit)
            if not from_rows.complete_from_us:
                found.append(from_rows)
                continue
        found += _fill_gaps(ended, state, period, of_state, limit)
    return join(found)


def _is_current(ended: EndedRuns, state: CeleryState, saved: _Rollups, limit: int) -> bool:
    """Return whether the index has as many rows as were summed up.

    It has not if an operator has since sent a failed task again, or discarded it.
    """
    if not saved:
        return True
    span = Period(min(part.from_us for part in saved), max(part.until_us for part in saved))
    runs = sum(tally.runs for _group, tally in join(saved.values()).tallies)
    return ended.count(state, span, limit=limit) == runs


def _fill_gaps(
    ended: EndedRuns, state: CeleryState, period: Period, saved: _Rollups, limit: int
) -> Iterator[TalliedRuns]:
    """Yield the rollups and the rows between them, back to the first gap that is too large."""
    for part in split(period, list(saved)):
        runs = saved[part] if part in saved else ended.tally([state], part, limit=limit)
        yield runs
        if runs.complete_from_us:
            return


def _read_rollups(using: str, outcome: str, period: Period) -> _Rollups:
    """Return rollups that lie within a period, and do not overlap."""
    if not has_table(using, CeleryRollup._meta.db_table):
        return {}
    later = rollups.saved(using, outcome).filter(until_us__gt=period.from_us)
    rows = later.values_list("from_us", "until_us", "tallies")
    stored = {Period(from_us, until_us): tallies for from_us, until_us, tallies in rows}
    used = (part for part in split(period, list(stored)) if part in stored)
    return {part: rollups.to_runs(stored[part]) for part in used}
