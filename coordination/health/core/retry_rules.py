"""Finds the tasks that keep failing for some of their messages, whatever the share of those.

The evidence is several messages without a successful retry. The failures of a brief outage are
too close together, and those of an unreliable service are followed by retries that succeed.

A message counts while it waits for a retry, once it has failed twice or its first retry is distant
(see `retry_samples`). `MESSAGES_MIN` of them are a problem if their failures, apart from the first
message's, span `CONFIRM_MS`. Otherwise `NOTICE_MESSAGES_MIN` are a notice after `WINDOW_MS`.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final

from coordination.health.core import failure_rules
from coordination.health.core.failure_rules import MESSAGES_MIN, WINDOW_MS
from coordination.queues.core.attempt_history import RECOVERED_MAX, AttemptHistory
from coordination.queues.core.retry_samples import OVERDUE_MS_MAX, AwaitedRetry

NOTICE_MESSAGES_MIN: Final = 2
FAILED_RETRIES_MIN: Final = 10
"""Fewer can be the bad luck of an unreliable service."""
OVERDUE_MS: Final = 30_000
"""How long after it was due a retry still counts. An earlier release does not report a success."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FailingWork:
    """The evidence that messages of one task or handler have failed, and still wait for a retry."""

    task: str
    messages: tuple[str, ...]
    """The ids of a sample of them."""
    error: str
    since_ms: int
    evidence_ms: int
    is_lasting: bool
    """False if two bad messages, or one brief outage, can explain them."""


def find_failing_work(
    histories: Sequence[AttemptHistory], *, now_ms: int, is_ongoing: bool
) -> Iterator[FailingWork]:
    """Yield the evidence for each name in the histories of one queue."""
    by_task = defaultdict(list)
    for history in histories:
        by_task[history.task].append(history)
    overdue_ms = OVERDUE_MS_MAX if is_ongoing else OVERDUE_MS
    for task, of_task in sorted(by_task.items()):
        waiting = [
            retry
            for retry in _latest_retries(of_task)
            if now_ms < retry.due_ms + overdue_ms and not _has_ended(retry, of_task, now_ms)
        ]
        if len(waiting) < NOTICE_MESSAGES_MIN:
            continue
        waiting.sort(key=lambda retry: retry.first_ms)
        since_ms = waiting[0].first_ms
        failed_ms = [retry.last_ms for retry in waiting]
        is_lasting = _is_lasting(waiting)
        if is_lasting or now_ms - since_ms >= WINDOW_MS:
            yield FailingWork(
                task=task,
                messages=tuple(retry.message for retry in waiting),
                error=Counter(retry.exception for retry in waiting).most_common(1)[0][0],
                since_ms=since_ms,
                evidence_ms=max(since_ms, failure_rules.lasting_until_ms(failed_ms)),
                is_lasting=is_lasting,
            )


def _is_lasting(oldest_first: Sequence[AwaitedRetry]) -> bool:
    if len(oldest_first) < MESSAGES_MIN:
        return False
    others = oldest_first[1:]  # one bad message must not make a later outage look long
    span_ms = max(retry.last_ms for retry in others) - others[0].first_ms
    return span_ms >= failure_rules.CONFIRM_MS


def _latest_retries(histories: Sequence[AttemptHistory]) -> list[AwaitedRetry]:
    """Return one entry for each message, whose attempts several processes may have made."""
    retries = [retry for history in histories for retry in history.retries]
    failed_ms = defaultdict(list)
    for retry in retries:
        failed_ms[retry.message].append(retry.first_ms)
    for history in histories:
        for failure in history.failures:
            failed_ms[failure.message].append(failure.at_ms)
    latest = {retry.message: retry for retry in sorted(retries, key=lambda retry: retry.last_ms)}
    return [replace(retry, first_ms=min(failed_ms[retry.message])) for retry in latest.values()]


def _has_ended(retry: AwaitedRetry, histories: Sequence[AttemptHistory], now_ms: int) -> bool:
    """Return whether the message is a dead letter, or a retry has succeeded or probably will."""
    if any(
        failure.is_final and failure.message == retry.message and failure.at_ms >= retry.last_ms
        for history in histories
        for failure in history.failures
    ):
        return True
    recovered = [item for history in histories for item in history.recovered_ms.items()]
    later = [message for message, at_ms in recovered if at_ms >= retry.last_ms]
    if retry.message in later or len(later) >= RECOVERED_MAX:  # a process remembers no more
        return True
    lately = sum(at_ms >= retry.first_ms - WINDOW_MS for _message, at_ms in recovered)
    return lately >= MESSAGES_MIN and not _do_retries_mostly_fail(histories, now_ms)


def _do_retries_mostly_fail(histories: Sequence[AttemptHistory], now_ms: int) -> bool:
    periods = [
        period
        for history in histories
        for period in history.periods
        if now_ms - period.last_ms < WINDOW_MS
    ]
    failed = sum(period.failed - period.failed_first for period in periods)
    recovered = sum(period.recovered for period in periods)
    return failed >= FAILED_RETRIES_MIN and failed > 2 * recovered
