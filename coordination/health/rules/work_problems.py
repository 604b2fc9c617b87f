"""Finds the transactions, locks, queues and caches that need attention. Does no I/O."""

from collections.abc import Collection, Iterator
from itertools import pairwise
from typing import Any

from coordination.health import thresholds
from coordination.health.facts import CoordinatorFacts, ObjectSample, QueueFacts, RecentOutcomes
from coordination.health.rules.query_rules import QUERY_RULES
from coordination.health.types import AffectedObject, Cause, HealthStatus, Problem, ProblemKey
from coordination.queues.core.events import queue_key

_DEPTHS_MIN = 5
"""The minimum number of queue length samples from which a growing backlog is inferred.

The samples are used for this only if the store does not report the age of its oldest message.
"""


def find(facts: CoordinatorFacts, ongoing: Collection[ProblemKey]) -> Iterator[Problem]:
    """Yield the problems and notices of transactions, locks, queues and caches.

    `ongoing` holds the keys of recently reported problems. To avoid flapping, such a problem clears
    only when its measurement falls well below the threshold that raised it.
    """
    for verdict, violations in facts.violations.items():
        yield from _if_any(Cause.VERDICT_VIOLATED, violations, subject=verdict)
    yield from _outcomes(facts.outcomes, facts.now_ms, ongoing)
    yield from _if_any(Cause.IN_DOUBT, facts.in_doubt)
    yield from _if_any(Cause.STUCK, facts.stuck)
    yield from _if_any(Cause.HEURISTIC, facts.heuristic)
    for cause, rows in facts.rule_rows.items():
        yield from QUERY_RULES[cause].find(rows, facts, ongoing)
    if facts.observer.is_stale:
        return
    yield from _if_any(Cause.DEADLOCK, facts.deadlocked)
    for cache, changes in facts.unflushed.items():
        yield from _if_any(Cause.CACHE_UNFLUSHED, changes, subject=cache)
    for queue in facts.queues:
        yield from _backlog(queue, facts.now_ms, ongoing)
        yield from _dead_letters(queue, ongoing)


def _if_any(
    cause: Cause,
    sample: ObjectSample,
    *,
    subject: str = "",
    status: HealthStatus = HealthStatus.DEGRADED,
    **params: Any,
) -> Iterator[Problem]:
    if sample.count:
        params |= {"count": sample.count, "affected": sample.objects}
        yield Problem(
            cause=cause, subject=subject, status=status, params=params, since_ms=sample.since_ms
        )


def _outcomes(
    outcomes: RecentOutcomes, now_ms: int, ongoing: Collection[ProblemKey]
) -> Iterator[Problem]:
    """Yield a problem if transactions have stopped committing, or if aborts are spiking.

    A participant that votes no can be normal, so aborts are compared with the usual abort rate.
    Timeouts are never normal, so they count regardless of that rate.
    """
    usual, streak, aborted = outcomes.usual_abort_share, outcomes.streak, outcomes.aborted
    commits = now_ms - (outcomes.last_commit_ms or 0) < thresholds.NO_COMMIT_MS
    all_time_out = outcomes.streak_timed_out >= thresholds.STOPPED_TIMEOUTS
    all_abort = streak.count >= thresholds.STOPPED_ABORTS and usual < thresholds.SPIKE_SHARE
    if not commits and (all_time_out or all_abort):
        yield from _if_any(Cause.COMMITS_STOPPED, streak, status=HealthStatus.DOWN)
    elif aborted.count >= thresholds.SPIKE_ABORTS:
        is_ongoing = (Cause.ABORTS_SPIKING, "") in ongoing
        limit = thresholds.SPIKE_SHARE_TO_CLEAR if is_ongoing else thresholds.SPIKE_SHARE
        decided = aborted.count + outcomes.committed
        share = aborted.count / decided
        if share >= max(limit, 2 * usual) or outcomes.timed_out / decided >= limit:
            yield from _if_any(Cause.ABORTS_SPIKING, aborted, percent=round(100 * share))


def _backlog(queue: QueueFacts, now_ms: int, ongoing: Collection[ProblemKey]) -> Iterator[Problem]:
    is_ongoing = (Cause.BACKLOG, queue_key(queue.store, queue.name)) in ongoing
    if not _is_backed_up(queue, is_ongoing=is_ongoing):
        return
    since_ms = None if queue.oldest_ms is None else now_ms - queue.oldest_ms
    key, sample = _queue_sample(queue, queue.ready, since_ms)
    if queue.is_paused:
        yield from _if_any(Cause.BACKLOG, sample, subject=key, status=HealthStatus.OK, paused=True)
    elif queue.delivered == 0 and not queue.in_flight:
        status = HealthStatus.DOWN if queue.published else HealthStatus.DEGRADED
        if queue.has_only_moved_messages:
            status = HealthStatus.OK
        yield from _if_any(Cause.CONSUMER_MISSING, sample, subject=key, status=status)
    else:
        shrinks = bool(queue.depths) and queue.depths[-1] < queue.depths[0]
        is_notice = shrinks and not is_ongoing
        status = HealthStatus.OK if is_notice else HealthStatus.DEGRADED
        yield from _if_any(Cause.BACKLOG, sample, subject=key, status=status)


def _is_backed_up(queue: QueueFacts, *, is_ongoing: bool) -> bool:
    depths = queue.depths
    # A delayed or redriven message is old as soon as it is ready, so its age alone proves nothing.
    if not queue.ready or not all(depths[-4:]):
        return False
    if queue.oldest_ms is not None:
        return queue.oldest_ms > thresholds.BACKLOG_MS
    if is_ongoing:
        # Not until it is empty, because a busy queue that works well may never be sampled empty.
        return queue.ready > max(depths, default=0) * thresholds.BACKLOG_SHARE_TO_CLEAR
    never_fell = all(before <= after for before, after in pairwise(depths))
    return len(depths) >= _DEPTHS_MIN and never_fell and depths[-1] - depths[0] >= len(depths)


def _dead_letters(queue: QueueFacts, ongoing: Collection[ProblemKey]) -> Iterator[Problem]:
    key, sample = _queue_sample(queue, queue.dead, None)
    is_ongoing = (Cause.DEAD_LETTERS, key) in ongoing
    limit = thresholds.NEW_DEAD_LETTERS_TO_CLEAR if is_ongoing else thresholds.NEW_DEAD_LETTERS
    grows = min(queue.dead, queue.new_dead) >= limit
    status = HealthStatus.DEGRADED if grows else HealthStatus.OK
    yield from _if_any(Cause.DEAD_LETTERS, sample, subject=key, status=status, grows=grows)


def _queue_sample(queue: QueueFacts, count: int, since_ms: int | None) -> tuple[str, ObjectSample]:
    key = queue_key(queue.store, queue.name)
    objects = (AffectedObject("queue", key, queue.name),)
    return key, ObjectSample(count=count, since_ms=since_ms, objects=objects)
