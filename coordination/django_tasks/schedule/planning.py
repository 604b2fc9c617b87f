"""Decides, without I/O, when a schedule runs next, and which of its earlier runs matter."""

from collections.abc import Sequence
from typing import Final, NamedTuple

from coordination.django_tasks.core.health_facts import FAILING_RUNS
from coordination.django_tasks.schedule.tables import ScheduleRow
from coordination.django_tasks.schedule.timetables import Timetable

ABANDONED_US: Final = 90_000_000
"""After this long without a confirmation, no running sweeper has a row's timetable."""
UNCLAIMED_US: Final = 5_000_000
"""A running sweeper claims a due run within this time."""
SMALL_STEP_US: Final = 60_000_000
"""A schedule waits for a clock that was set back by this much, instead of repeating runs."""
SINGLE_RUN_STEP_US: Final = 3 * 3_600_000_000
"""The same limit if only one run would be repeated."""


class EarlierRun(NamedTuple):
    """A run of a schedule, at the time when a newer one is enqueued."""

    id: str
    is_finished: bool
    has_succeeded: bool


def planned_run(
    row: ScheduleRow, timetable: Timetable, *, now_us: int, is_starting: bool
) -> int | None:
    """Return the time of the next run, or None while sweepers with another timetable decide.

    `is_starting` is true until the calling sweeper has seen its timetable in effect.
    """
    if is_starting and row.is_retired:
        return timetable.next_after(now_us)
    if row.timetable == str(timetable):
        if _was_clock_corrected(row, timetable, now_us):
            return timetable.next_after(now_us)
        return row.next_run_us
    if not (is_starting or _is_abandoned(row, now_us)):
        return None
    if is_starting and row.next_run_us > now_us:
        return timetable.next_after(now_us)
    # This time has passed only if the caller's timetable has missed a run too.
    return timetable.next_after(min(row.confirmed_us, row.next_run_us - 1, now_us))


def is_unattended(row: ScheduleRow, now_us: int) -> bool:
    """Return whether no running sweeper seems to declare the schedule."""
    has_missed_run = row.confirmed_us < row.next_run_us < now_us - UNCLAIMED_US
    return has_missed_run or _is_abandoned(row, now_us)


def earlier_runs(row: ScheduleRow, now_us: int) -> list[str]:
    """Return the result ids of the runs that can hold up the next one."""
    # A queue withholds a message from before a correction until the clock has caught up.
    if row.last_run_us is None or row.last_run_us - now_us > SMALL_STEP_US:
        return []
    return row.run_ids


def runs_to_remember(newest_first: Sequence[EarlierRun], *, has_names: bool) -> list[str]:
    """Return the ids of the unfinished runs, and of those by which health judges the schedule.

    Health needs the latter if the task `has_names`: its results do not show their schedules.
    """
    latest = [run for run in newest_first if run.is_finished][:FAILING_RUNS] if has_names else []
    runs = [run for run in newest_first if not run.is_finished or run in latest]
    while runs and runs[-1].has_succeeded:  # a success matters only after another outcome
        runs.pop()
    return [run.id for run in runs]


def _is_abandoned(row: ScheduleRow, now_us: int) -> bool:
    """Return whether the confirmations have stopped. One from the future proves nothing."""
    return abs(now_us - row.confirmed_us) > ABANDONED_US


def _was_clock_corrected(row: ScheduleRow, timetable: Timetable, now_us: int) -> bool:
    """Return whether the next run was planned by a clock too far ahead to wait for."""
    first_us = timetable.next_after(now_us)
    if row.next_run_us <= first_us:
        return False
    if row.last_run_us is None:  # there is no run to repeat
        return True
    if row.next_run_us <= timetable.next_after(first_us):
        return first_us - now_us > SINGLE_RUN_STEP_US
    return row.next_run_us > timetable.next_after(now_us + SMALL_STEP_US)
