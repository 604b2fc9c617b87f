"""The second question about all work: does waiting work advance?

Only an ending advances it. A message that is put back, as during an outage, is still waiting. A
running attempt hangs only if its reported progress does not change either.

A queue in which messages wait is:

- hung if every thread hangs, unless a timeout will end them;
- draining if it has lately shrunk, or does not grow while all threads advance. After
  `LONG_WAIT_MS`, shrinking means that it is shorter than a minute before;
- falling behind otherwise, and also if at least as many threads hang as advance.

Runs that `@locked` skips are overdue after `LONG_WAIT_MS` and `USUAL_FACTOR` times the task's usual
duration, unless a run of the task reports progress.
"""

from collections.abc import Sequence
from enum import Enum, auto
from itertools import pairwise
from typing import Final, NamedTuple

from coordination.queues.core.attempt_history import AttemptHistory
from coordination.queues.core.stall_rules import HUNG_MS, USUAL_FACTOR, BusyConsumer, is_overdue

LONG_WAIT_MS: Final = 300_000
RECENT_DEPTHS: Final = 4
SKIPS_MIN: Final = 3
SKIP_GRACE_MS: Final = 60_000


class QueueProgress(Enum):
    """How the waiting work of a queue advances."""

    DRAINING = auto()
    FALLING_BEHIND = auto()
    HUNG = auto()


class SkippedRuns(NamedTuple):
    """The evidence that `@locked` has skipped every run of a task since the last one was done."""

    since_ms: int
    is_overdue: bool


def assess_progress(
    depths: Sequence[int],
    busy: Sequence[BusyConsumer],
    *,
    finished: int | None,
    idle_ms: int | None,
    waited_ms: int,
    is_ongoing: bool,
) -> QueueProgress:
    """Assess a queue in which messages wait.

    Args:
        depths: The waiting messages every ten seconds of the last minute, oldest first.
        busy: The consumers that have no free thread.
        finished: The messages that have left the queue lately, if its store counts them.
        idle_ms: How long ago a consumer's last attempt ended, if any has reported one.
        waited_ms: The age of the oldest message.
        is_ongoing: Whether the queue was falling behind.
    """
    recent = depths[-RECENT_DEPTHS:]
    if busy and all(is_overdue(consumer.ms, usual_ms=consumer.usual_ms) for consumer in busy):
        is_idle = idle_ms is None or idle_ms >= HUNG_MS
        # At first, the store's count still includes the time before the threads hung.
        has_other_consumer = finished and min(consumer.ms for consumer in busy) > 2 * HUNG_MS
        if is_idle and not has_other_consumer:
            will_end = any(consumer.has_timeout for consumer in busy)
            return QueueProgress.FALLING_BEHIND if will_end else QueueProgress.HUNG
    elif _is_partly_hung(busy) and not finished:
        return QueueProgress.FALLING_BEHIND
    elif busy and recent and recent[-1] <= recent[0] and not is_ongoing:
        return QueueProgress.DRAINING  # long runs end too rarely to show in the samples
    if is_ongoing or waited_ms > LONG_WAIT_MS:
        shrinks = bool(depths) and depths[-1] < depths[0]
    else:
        shrinks = any(after < before for before, after in pairwise(recent))
    return QueueProgress.DRAINING if shrinks and finished != 0 else QueueProgress.FALLING_BEHIND


def _is_partly_hung(busy: Sequence[BusyConsumer]) -> bool:
    """Return whether some attempts advance, but at least as many others seem to hang."""
    overdue = sum(consumer.overdue for consumer in busy)
    advancing = sum(consumer.advancing for consumer in busy)
    return 0 < advancing <= overdue


def find_skipped_runs(histories: Sequence[AttemptHistory], *, now_ms: int) -> SkippedRuns | None:
    """Return the evidence if the task of these histories keeps being skipped."""
    periods = [period for history in histories for period in history.periods]
    done_ms = max((period.last_ms for period in periods if period.succeeded), default=None)
    skips = sorted(at_ms for history in histories for at_ms in history.skipped_ms)
    skips = [at_ms for at_ms in skips if done_ms is None or at_ms > done_ms]
    if len(skips) < SKIPS_MIN:
        return None
    longest_gap_ms = max(after - before for before, after in pairwise(skips))
    if now_ms > skips[-1] + longest_gap_ms + SKIP_GRACE_MS:
        return None
    usual_ms = max(history.usual_ms for history in histories)
    is_unusual = done_ms is None or skips[-1] - done_ms >= USUAL_FACTOR * usual_ms
    is_long = skips[-1] - skips[0] >= LONG_WAIT_MS
    advances = [history.advanced_ms for history in histories if history.advanced_ms is not None]
    is_advancing = any(now_ms - at_ms < LONG_WAIT_MS for at_ms in advances)
    return SkippedRuns(since_ms=skips[0], is_overdue=is_long and is_unusual and not is_advancing)
