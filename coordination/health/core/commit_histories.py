"""Presents the endings of commits as histories, so that one rule checks them and the queues."""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from itertools import pairwise
from statistics import median_low
from typing import Final

from coordination.health.core.failure_rules import RETRY_GRACE_MS, WINDOW_MS
from coordination.queues.core.attempt_history import (
    FAILURES_MAX,
    AttemptHistory,
    AttemptPeriod,
    FailedAttempt,
)
from coordination.transactions.core.endings import Ending, EndingCount

RECENT_GROUPS: Final = 20


def histories_of(endings: Iterable[EndingCount]) -> list[AttemptHistory]:
    """Return one history for each name. Refusals count neither for nor against it."""
    by_name = defaultdict(list)
    for group in sorted(endings, key=lambda group: group.last_ms):
        if group.ending is not Ending.REFUSED:
            by_name[group.name].append(group)
    return [_history(name, groups) for name, groups in by_name.items()]


def _history(name: str, oldest_first: Sequence[EndingCount]) -> AttemptHistory:
    failed = [group for group in oldest_first if group.ending is Ending.FAILED][-RECENT_GROUPS:]
    by_period = defaultdict(list)
    for group in oldest_first:
        by_period[group.period_ms].append(group)
    return AttemptHistory(
        queue="",
        task=name,
        due_ms=_expiry_ms([group.last_ms for group in failed]) - RETRY_GRACE_MS,
        periods=[_period(groups) for groups in by_period.values()],
        failures=[
            FailedAttempt(
                message=f"{name} {index} {number}",
                at_ms=group.last_ms,
                task=name,
                exception=group.error,
                has_missed_deadline=number < group.timed_out,
            )
            for index, group in enumerate(failed)
            for number in range(min(group.count, FAILURES_MAX))
        ],
    )


def _period(oldest_first: Sequence[EndingCount]) -> AttemptPeriod:
    done = sum(group.count for group in oldest_first if group.ending is Ending.DONE)
    failed = sum(group.count for group in oldest_first) - done
    ends_well = oldest_first[-1].ending is Ending.DONE
    # The order within a period is unknown, so only a surplus counts as a streak.
    return AttemptPeriod(
        first_ms=oldest_first[0].period_ms,
        last_ms=oldest_first[-1].last_ms,
        succeeded=done,
        failed=failed,
        failed_first=failed,
        success_streak=max(1, done - failed) if ends_well else 0,
        failure_streak=0 if ends_well else max(1, failed - done),
    )


def _expiry_ms(failed_ms: Sequence[int]) -> int:
    """Return until when the failures count. No retry follows, and rare ones must not flap."""
    gaps_ms = [after - before for before, after in pairwise(failed_ms)]
    return max(failed_ms, default=0) + max(WINDOW_MS, 2 * median_low(gaps_ms or [0]))
