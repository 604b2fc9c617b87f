"""Decides from the histories of all its consumers whether a queue's attempts mostly fail.

The rules look at the queue's last minute of work, however long ago that was. A backoff therefore
does not clear a failing queue, and the retries of a few bad messages do not outweigh a good run.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import takewhile
from typing import Final

from coordination.queues.core.attempt_history import AttemptHistory, AttemptPeriod, FailedAttempt

WINDOW_MS: Final = 60_000
CONFIRM_MS = 30_000
"""How long ago the failures must have begun. A failover or a restart takes less."""
RECOVERY_MS = 15_000
"""How long ago the last failure must be, for later successes to end the problem."""
RETRY_GRACE_MS: Final = 300_000
"""How long after the last retry was due the failures still count. That retry may be slow."""
MESSAGES_MIN: Final = 3
"""Fewer messages show neither a failing queue nor its recovery."""
FAILURES_MIN: Final = 5
SHARE: Final = 0.6
SHARE_TO_CLEAR: Final = 0.5
STOPPED_STREAK: Final = 10
GOOD_RUN: Final = 10
"""This many successes end the problem even though one or two messages still fail."""


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueFailure:
    """The evidence that a queue is failing."""

    failed: int
    attempts: int
    since_ms: int
    is_stopped: bool
    """Whether many messages have failed since the last success."""
    is_final: bool
    """Whether the last failure left a dead letter."""
    is_dead_lettering: bool
    """Whether it did so just now. The queue may look empty, if its dead letters have a consumer."""
    task: str
    exception: str


def find_failure(
    histories: Sequence[AttemptHistory], *, now_ms: int, is_ongoing: bool
) -> QueueFailure | None:
    """Return the evidence if the queue of these histories is failing."""
    failures = [failure for history in histories for failure in history.failures]
    due_ms = max((history.due_ms for history in histories if history.failures), default=None)
    if due_ms is None or now_ms > due_ms + RETRY_GRACE_MS:
        return None
    last_failure = max(failures, key=lambda failure: failure.at_ms)
    periods = [period for history in histories for period in history.periods]
    periods.sort(key=lambda period: -period.last_ms)
    if _has_recovered(periods, failed_ms=last_failure.at_ms, now_ms=now_ms):
        return None
    if _has_mostly_recovered(periods, failures, now_ms):
        return None

    window = _last_minute_of_work(periods)
    start_ms = min(period.first_ms for period in window)
    recent = [failure for failure in failures if failure.at_ms >= start_ms]
    if len({failure.message for failure in recent}) < MESSAGES_MIN:
        return None
    failed = sum(period.failed for period in window)
    attempts = failed + sum(period.succeeded for period in window)
    share = SHARE_TO_CLEAR if is_ongoing else SHARE
    streak = _failure_streak(periods, now_ms)
    if failed < FAILURES_MIN or failed <= share * attempts:
        if streak < FAILURES_MIN:
            return None
        failed = attempts = streak

    bad_run = takewhile(lambda period: period.failed > period.succeeded, periods)
    starts = [period.first_ms for period in (*window, *bad_run) if period.failed]
    since_ms = min(starts, default=last_failure.at_ms)
    if now_ms - since_ms < CONFIRM_MS and not is_ongoing:
        return None
    culprits = Counter((failure.task, failure.exception) for failure in recent)
    task, exception = culprits.most_common(1)[0][0]
    return QueueFailure(
        failed=failed,
        attempts=attempts,
        since_ms=since_ms,
        is_stopped=streak >= STOPPED_STREAK,
        is_final=last_failure.is_final,
        is_dead_lettering=last_failure.is_final and now_ms - last_failure.at_ms < CONFIRM_MS,
        task=task,
        exception=exception,
    )


def _has_recovered(periods: Sequence[AttemptPeriod], *, failed_ms: int, now_ms: int) -> bool:
    successes = sum(period.success_streak for period in periods if period.last_ms >= failed_ms)
    return successes >= MESSAGES_MIN and now_ms - failed_ms >= RECOVERY_MS


def _has_mostly_recovered(
    periods: Sequence[AttemptPeriod], failures: Sequence[FailedAttempt], now_ms: int
) -> bool:
    """Return whether a good run has followed the failures of all but one or two messages."""
    oldest_first = sorted(failures, key=lambda failure: failure.at_ms)
    last_failed_ms = {failure.message: failure.at_ms for failure in oldest_first}
    failed_ms = min(sorted(last_failed_ms.values())[-MESSAGES_MIN:])
    successes = sum(
        period.succeeded if period.first_ms > failed_ms else period.success_streak
        for period in periods
        if period.last_ms >= failed_ms
    )
    return successes >= GOOD_RUN and now_ms - failed_ms >= RECOVERY_MS


def _last_minute_of_work(newest_first: Sequence[AttemptPeriod]) -> list[AttemptPeriod]:
    """Return the periods from a minute before the last few messages until now."""
    messages = 0
    for period in newest_first:
        messages += period.messages
        if messages >= MESSAGES_MIN:
            return [other for other in newest_first if other.last_ms > period.last_ms - WINDOW_MS]
    return list(newest_first)


def _failure_streak(newest_first: Sequence[AttemptPeriod], now_ms: int) -> int:
    """Return how many messages have failed since the last success, or 0 if that is recent."""
    streak = 0
    for period in newest_first:
        streak += period.failure_streak
        if period.succeeded:
            return streak if now_ms - period.last_ms >= CONFIRM_MS else 0
    return streak
