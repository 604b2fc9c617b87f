"""Finds the Celery tasks that keep failing for some of their inputs, whatever the share of those.

Calls that wait for a retry are checked by `retry_rules`. Calls without a retry left are checked
like a queue's new dead letters, but must also be spread over more than one brief outage.
In the results, the present is time 0.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from coordination.celery_outbox.core.symptoms import FailedRun, LastRetry
from coordination.health import thresholds
from coordination.health.core import failure_rules, retry_rules
from coordination.health.core.celery_rules import to_attempt
from coordination.queues.core.attempt_history import AttemptHistory

EVIDENCE_MS: Final = failure_rules.CONFIRM_MS + 15_000
"""How far back a sample of failures must reach to show that they last."""


class FailingInputs(NamedTuple):
    """The evidence that several calls of one task have failed, and not succeeded since."""

    calls: int
    error: str
    since_ms: int
    evidence_ms: int


def suspect_tasks(failures: Iterable[FailedRun]) -> dict[str, list[FailedRun]]:
    """Return the failures, oldest first, of each name that has several failed calls."""
    by_task = defaultdict(list)
    for run in sorted(set(failures), key=lambda run: -run.age_ms):
        by_task[run.task].append(run)
    return {
        task: runs
        for task, runs in by_task.items()
        if len({run.task_id for run in runs}) >= failure_rules.MESSAGES_MIN
    }


def retried_ids(failures: Collection[FailedRun]) -> set[str]:
    """Return the task ids whose `LastRetry` is needed."""
    ended = {run.task_id for run in failures if run.is_final}
    return {run.task_id for run in failures} - ended


def find_failing_inputs(
    oldest_first: Sequence[FailedRun], retries: Sequence[LastRetry], *, is_ongoing: bool
) -> FailingInputs | None:
    """Return the evidence for one name, given its failures and what has followed them."""
    found = [
        *_awaiting_retries(oldest_first, retries, is_ongoing=is_ongoing),
        *_final_failures(oldest_first, retries, is_ongoing=is_ongoing),
    ]
    return max(found, key=lambda inputs: inputs.calls, default=None)


def _awaiting_retries(
    oldest_first: Sequence[FailedRun], retries: Sequence[LastRetry], *, is_ongoing: bool
) -> Iterator[FailingInputs]:
    history = _replay(oldest_first, retries)
    for work in retry_rules.find_failing_work([history], now_ms=0, is_ongoing=is_ongoing):
        if work.is_lasting:
            yield FailingInputs(len(work.messages), work.error, work.since_ms, work.evidence_ms)


def _replay(oldest_first: Sequence[FailedRun], retries: Sequence[LastRetry]) -> AttemptHistory:
    """Return the history that a consumer would have, without the calls that were withdrawn."""
    last_retries = {retry.task_id: retry for retry in retries}
    last_failures = {run.task_id: run for run in oldest_first}
    runs: list[FailedRun | LastRetry] = [
        run
        for run in oldest_first
        if run.task_id in last_retries or last_failures[run.task_id].is_final
    ]
    runs += [
        retry._replace(age_ms=min(retry.age_ms, last_failures[retry.task_id].age_ms))
        for retry in last_retries.values()
        if retry.has_succeeded and retry.task_id in last_failures
    ]
    history = AttemptHistory(queue="", due_ms=0)
    for run in sorted(runs, key=lambda run: -run.age_ms):
        if isinstance(run, LastRetry):
            history.add_recovery(run.task_id, at_ms=-run.age_ms)
            continue
        retry = last_retries.get(run.task_id)
        delay_ms = max(0, run.age_ms - retry.age_ms) if retry else 0
        history.add_failure(to_attempt(run), is_retry=run.is_retry, delay_ms=delay_ms)
    return history


def _final_failures(
    oldest_first: Sequence[FailedRun], retries: Sequence[LastRetry], *, is_ongoing: bool
) -> Iterator[FailingInputs]:
    window_ms = thresholds.DEAD_LETTER_WINDOW_MS
    final = [run for run in oldest_first if run.is_final and run.age_ms < window_ms]
    least = thresholds.NEW_DEAD_LETTERS_TO_CLEAR if is_ongoing else failure_rules.MESSAGES_MIN
    if len(final) < least or _have_stopped(final):
        return
    # Where calls fail for good, those whose retry has failed are likely to follow.
    waiting = {retry.task_id for retry in retries if not retry.has_succeeded}
    calls = {run.task_id for run in oldest_first if run.is_retry and run.task_id in waiting}
    calls |= {run.task_id for run in final}
    first_runs = {run.task_id: run for run in reversed(oldest_first) if run.task_id in calls}
    began_ms = sorted(-run.age_ms for run in first_runs.values())
    if is_ongoing or _are_spread(began_ms):
        failed_ms = [-run.age_ms for run in final]
        yield FailingInputs(
            calls=len(calls),
            error=Counter(run.error for run in final).most_common(1)[0][0],
            since_ms=began_ms[0],
            evidence_ms=max(began_ms[0], failure_rules.lasting_until_ms(failed_ms)),
        )


def _have_stopped(oldest_first: Sequence[FailedRun]) -> bool:
    gap_ms = (oldest_first[0].age_ms - oldest_first[-1].age_ms) / len(oldest_first)
    quiet_ms = thresholds.DEAD_LETTER_QUIET_MS + thresholds.DEAD_LETTER_QUIET_GAPS * gap_ms
    return oldest_first[-1].age_ms >= quiet_ms


def _are_spread(sorted_ms: Sequence[int]) -> bool:
    if len(sorted_ms) < thresholds.NEW_DEAD_LETTERS:
        return False
    # One bad input before or after an outage must not make it look long.
    return sorted_ms[-2] - sorted_ms[1] >= failure_rules.CONFIRM_MS
