"""Reads the history charts' measurements of Celery's queues, from the rows of CELERY_OUTBOX.

Runs are counted at the time when they ended. Waiting tasks are sampled.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final

from coordination import conf
from coordination.celery_outbox.core import backlogs
from coordination.celery_outbox.core.backlogs import QueueBacklog
from coordination.celery_outbox.core.run_tallies import OUTCOMES, Period
from coordination.celery_outbox.operator import databases, ended_runs, rollups
from coordination.celery_outbox.operator.ended_runs import EndedRuns, TalliedRuns
from coordination.celery_outbox.operator.waiting_tasks import read_backlogs
from coordination.health.charts.buckets import BUCKET_S, TOTAL, BucketId, Primitive
from coordination.health.charts.sources import Parts

PERIOD_ROWS: Final = 100_000
_SECOND_US: Final = 1_000_000
_NO_RUNS: Final = dict.fromkeys(("runs", "failures", "started", "wait_ms", "wait_ms_max"), 0)
_STATES: Final = [state for states in OUTCOMES.values() for state in states]


def read_period(since_s: int, until_s: int, recent: Sequence[int]) -> Parts:
    """Yield the runs of a period, and the present backlog for the buckets that start at `recent`.

    If a database cannot be read, yield nothing: a part must not pass for the whole.
    """
    if not conf.current().celery_outbox or until_s <= since_s:
        return
    read = partial(_read_database, since_s=since_s, until_s=until_s, is_recent=bool(recent))
    results = databases.in_each(read)
    if results.errors:
        return
    runs = ended_runs.join(runs for runs, _waiting in results.found.values())
    yield from _run_parts(runs)
    waiting = backlogs.add_up(waiting for _runs, waiting in results.found.values())
    for queue, values in _backlog_values(waiting).items():
        for start_s in recent:
            if start_s * _SECOND_US >= runs.complete_from_us:
                yield BucketId(Primitive.CELERY, queue, start_s), _NO_RUNS | values


def first_run(since_s: int) -> int | None:
    """Return when the first run since `since_s` has ended, or None if no row shows one."""
    if not conf.current().celery_outbox:
        return None

    def read(using: str) -> int | None:
        ended = EndedRuns(using=using, now_us=databases.now_us(using))
        return ended.end_of_first(1, _STATES, _covered(since_s, ended.now_us, ended))

    ends_us = filter(None, databases.in_each(read).found.values())
    return min(((end_us - 1) // _SECOND_US for end_us in ends_us), default=None)


def _read_database(
    using: str, *, since_s: int, until_s: int, is_recent: bool
) -> tuple[TalliedRuns, dict[str, QueueBacklog]]:
    now_us = databases.now_us(using)
    ended = EndedRuns(using=using, now_us=now_us, column="queue", step_us=BUCKET_S * _SECOND_US)
    runs = ended.tally(_STATES, _covered(since_s, until_s * _SECOND_US, ended), limit=PERIOD_ROWS)
    return runs, read_backlogs(using, now_us) if is_recent else {}


def _covered(since_s: int, until_us: int, ended: EndedRuns) -> Period:
    """Leave out the time of which only the failed runs are still stored."""
    return Period(max(since_s * _SECOND_US, ended.now_us - rollups.covered_us()), until_us)


def _run_parts(runs: TalliedRuns) -> Parts:
    for group, tally in runs.tallies:
        if group.start_us < runs.complete_from_us:
            continue
        values = {
            "runs": tally.runs,
            "failures": tally.runs if group.state in OUTCOMES["failure"] else 0,
            "started": tally.started,
            "wait_ms": tally.wait_us // 1000,
            "wait_ms_max": tally.longest_wait_us // 1000,
            "activity": tally.runs,
        }
        # A message that may reach several queues has no queue's name, and counts only in the total.
        for key in {group.name, TOTAL}:
            yield BucketId(Primitive.CELERY, key, group.start_us // _SECOND_US), values


def _backlog_values(waiting: Mapping[str, QueueBacklog]) -> dict[str, dict[str, int]]:
    """Return the measurements of each queue with waiting tasks, and their total."""
    lengths = _broker_lengths([name for name, each in waiting.items() if name and each.is_capped])
    depths = {name: each.depth(lengths.get(name)) for name, each in waiting.items()}
    values = {
        name: {"backlog": depth, "oldest_ms": waiting[name].oldest_ms, "activity": depth}
        for name, depth in depths.items()
        if depth
    }
    oldest_ms = max((each["oldest_ms"] for each in values.values()), default=0)
    return values | {TOTAL: {"backlog": sum(depths.values()), "oldest_ms": oldest_ms}}


def _broker_lengths(queues: Sequence[str]) -> dict[str, int]:
    """Ask the broker about the queues that have too many rows to count."""
    if not queues:
        return {}
    # Only now, because this imports Celery.
    from coordination.base.celery_api.backlog import backlog

    return backlog(queues) or {}
