"""Decides, without I/O, when a schedule's stored next run no longer holds."""

from typing import Final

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
