"""Tells a deploy that changes a beat's schedule from a second beat with a schedule of its own.

A mistake about a beat that still runs does no harm, because its next report restores its record.
"""

from collections.abc import Sequence
from typing import Final

from coordination.workers.beat_reports.core.records import SILENT_MS, STOPPED_MS, BeatRecord

ROLLOUT_MS: Final = 3_600_000
"""How long two versions of a beat may run side by side. After that, each is a beat of its own."""
TOGETHER_MS: Final = 10_000
"""Two running beats that started within this time belong to the same deploy."""


def find_predecessor(new: BeatRecord, others: Sequence[BeatRecord]) -> BeatRecord | None:
    """Return the beat of which `new`, whose schedule was unknown, is probably the next version."""
    similar = [old for old in others if _similarity(old, new) and _is_older(old, new)]
    if similar:
        return max(similar, key=lambda old: _similarity(old, new))
    # Every entry may have been renamed. Then only the timing of the restart connects the two.
    just_stopped = [
        old
        for old in others
        if old.schedule.app == new.schedule.app and 0 < _gap_ms(old, new) < STOPPED_MS
    ]
    return just_stopped[0] if len(just_stopped) == 1 else None


def is_replaced(other: BeatRecord, *, by: BeatRecord) -> bool:
    """Return whether the running beat `by` has taken over, so that `other` need not come back."""
    if by.predecessor == other.id and _gap_ms(other, by) > 0:
        return True
    if other.advanced_ago_ms < SILENT_MS:
        return False
    if other.schedule.parts <= by.schedule.parts:
        return True
    if not _similarity(other, by):
        return False
    if by.predecessor == other.id:  # a rolling deploy has ended
        return by.started_ago_ms - other.advanced_ago_ms < ROLLOUT_MS
    is_rolled_back = other.predecessor == by.id
    return is_rolled_back and other.started_ago_ms - other.advanced_ago_ms < ROLLOUT_MS


def _similarity(one: BeatRecord, other: BeatRecord) -> float:
    """Return the share of their work that two beats have in common."""
    ours = one.schedule.parts
    theirs = other.schedule.parts
    return len(ours & theirs) / max(1, len(ours | theirs))


def _is_older(old: BeatRecord, new: BeatRecord) -> bool:
    return _gap_ms(old, new) > 0 or old.started_ago_ms - new.started_ago_ms > TOGETHER_MS


def _gap_ms(old: BeatRecord, new: BeatRecord) -> int:
    """Return how long after the last report of `old` the first process of `new` started."""
    return old.reported_ago_ms - new.started_ago_ms
