"""Saves the sums of every few thousand runs, so that a summary need not read their rows.

A site with few tasks saves nothing. Whatever no rollup covers, a summary reads from the rows.
"""

import json
import threading
from typing import Final

from django.db.models import QuerySet

from coordination import conf
from coordination.base.observer.polling_loop import PollIntervals, run_loop
from coordination.celery_outbox.core.derived_ids import derive
from coordination.celery_outbox.core.run_tallies import OUTCOMES, Period, RunTally, by_key
from coordination.celery_outbox.operator import databases
from coordination.celery_outbox.operator.ended_runs import EndedRuns, RunGroup, TalliedRuns
from coordination.celery_outbox.tables import CeleryRollup
from coordination.connections.django_db.introspection import has_table, writable_aliases

ROLLUP_ROWS: Final = 2_000
SETTLE_US: Final = 10_000_000
"""An ending may be committed, or corrected, this long after its time."""
RANGE_MAX_US: Final = 7 * 86_400 * 1_000_000
_INTERVALS: Final = PollIntervals(busy_s=0.05, idle_s=15.0)
_BURST_MAX: Final = 1_000_000


def covered_us() -> int:
    """Return for how long after its end every run is still stored."""
    settings = conf.current()
    kept_ms = min(settings.op_id_ttl_ms, settings.celery_failed_ttl_ms or settings.op_id_ttl_ms)
    return min(kept_ms * 1000, RANGE_MAX_US)


def saved(using: str, outcome: str) -> QuerySet[CeleryRollup]:
    """Return this project's rollups of one of the `OUTCOMES`."""
    return CeleryRollup.objects.using(using).filter(node=conf.current().node, outcome=outcome)


def to_runs(tallies: str) -> TalliedRuns:
    """Decode a rollup's `tallies`."""
    stored = json.loads(tallies)
    return TalliedRuns([(RunGroup(task, state), RunTally(*sums)) for task, state, *sums in stored])


def roll_up(using: str) -> int:
    """Save the next rollup of each outcome that has enough new runs. Return their number."""
    if not has_table(using, CeleryRollup._meta.db_table):
        return 0
    ended = EndedRuns(using=using, now_us=databases.now_us(using))
    return sum(_save_next(ended, outcome) for outcome in OUTCOMES)


def _save_next(ended: EndedRuns, outcome: str) -> bool:
    rollups, states = saved(ended.using, outcome), OUTCOMES[outcome]
    first_us = ended.now_us - covered_us()
    if rollups.filter(until_us__lte=first_us).exists():
        rollups.filter(until_us__lte=first_us).delete()
    last_us = rollups.order_by("-until_us").values_list("until_us", flat=True).first()
    settled = Period(last_us or first_us, ended.now_us - SETTLE_US)
    until_us = ended.end_of_first(ROLLUP_ROWS, states, settled)
    if until_us is None:
        return False
    # A summary uses only the rollups within its range, so the first begins with its first run.
    from_us = last_us or (ended.end_of_first(1, states, settled) or until_us) - 1
    found = ended.tally(states, Period(from_us, until_us), limit=_BURST_MAX)
    if found.complete_from_us:
        return False
    tallies = by_key(found.tallies)
    node = conf.current().node
    rollup = CeleryRollup(
        id=derive(node, f"{outcome} {from_us}"),
        node=node,
        outcome=outcome,
        from_us=from_us,
        until_us=until_us,
        tallies=json.dumps([(key.name, key.state, *tally) for key, tally in tallies.items()]),
    )
    # Another sweeper may have saved it.
    CeleryRollup.objects.using(ended.using).bulk_create([rollup], ignore_conflicts=True)
    return True


def run(stop: threading.Event, *, using: str) -> None:
    """Keep the rollups of a database up to date, until `stop` is set."""

    def step() -> int:
        results = databases.in_each(roll_up, [using])
        for error in results.errors.values():
            raise error
        return sum(results.found.values())

    run_loop(f"Summing up the Celery tasks of {using}", step, intervals=_INTERVALS, stop=stop)


def aliases() -> list[str]:
    """Return the databases that can have Celery tasks. Does no I/O."""
    return [using for using in writable_aliases() if databases.needs_table(using)]
