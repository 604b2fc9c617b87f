"""Turns the recorded runs of Celery tasks into the histories that `failure_rules` checks."""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from coordination.celery_outbox.core.symptoms import FailedRun, SuccessfulRuns
from coordination.health.core import failure_rules
from coordination.health.core.failure_rules import WorkFailure
from coordination.queues.core.attempt_history import PERIOD_MS, AttemptHistory, FailedAttempt

_SPAN_MS: Final = failure_rules.WINDOW_MS + PERIOD_MS
_FAILURES_READ: Final = 2 * failure_rules.STOPPED_STREAK


def suspect_tasks(failures: Iterable[FailedRun]) -> dict[str, list[FailedRun]]:
    """Return the failures that can matter, newest first, of each name that may mostly fail."""
    by_task = defaultdict(list)
    for run in sorted(failures, key=lambda run: run.age_ms):
        by_task[run.task].append(run)
    suspects = {}
    for task, runs in by_task.items():
        is_current = runs[0].age_ms <= failure_rules.RETRY_GRACE_MS
        if is_current and len(runs) >= failure_rules.FAILURES_MIN:
            last_minute = [run for run in runs if run.age_ms <= runs[0].age_ms + _SPAN_MS]
            suspects[task] = max(last_minute, runs[:_FAILURES_READ], key=len)
    return suspects


def span_ms(suspects: Mapping[str, Sequence[FailedRun]]) -> int:
    """Return for how long back the successes of these names are needed."""
    return max(max(runs[-1].age_ms, runs[0].age_ms + _SPAN_MS) for runs in suspects.values())


def find_failure(
    failures: Sequence[FailedRun],
    successes: Sequence[SuccessfulRuns],
    *,
    complete_ms: int,
    is_ongoing: bool,
    is_flood: bool,
) -> WorkFailure | None:
    """Return the evidence if one name mostly fails. In it, the present is time 0.

    Args:
        complete_ms: For how long back no success is missing. Older runs are not compared.
        is_flood: Whether there are too many failures to see when they began.
    """
    history = AttemptHistory(queue="", due_ms=-complete_ms)
    runs: list[FailedRun | SuccessfulRuns] = [*failures, *successes]
    for run in sorted(runs, key=lambda run: -run.age_ms):
        if run.age_ms > complete_ms:
            continue
        if isinstance(run, SuccessfulRuns):
            history.add_successes(run.runs, at_ms=-run.age_ms)
        else:
            history.add_failure(to_attempt(run), is_retry=run.is_retry, delay_ms=0)
    failure = failure_rules.find_failure([history], now_ms=0, is_ongoing=is_ongoing)
    if failure is None:
        return None
    oldest_ms = max(run.age_ms for run in failures)
    began_earlier = oldest_ms > complete_ms and oldest_ms >= failure_rules.CONFIRM_MS
    return failure if failure.is_confirmed or began_earlier or is_flood else None


def to_attempt(run: FailedRun) -> FailedAttempt:
    """Return the run as a history records it. The present is time 0."""
    return FailedAttempt(
        message=run.task_id,
        at_ms=-run.age_ms,
        task=run.task,
        exception=run.error,
        is_final=run.is_final,
    )
