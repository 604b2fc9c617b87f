"""Finds and describes the tasks and handlers whose attempts keep failing, or are skipped."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Final

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _

from coordination.health.causes import Cause, HealthStatus
from coordination.health.core.failure_rules import WorkFailure, find_failure
from coordination.health.core.progress_rules import find_skipped_runs
from coordination.health.core.retry_rules import NOTICE_MESSAGES_MIN, FailingWork, find_failing_work
from coordination.health.findings import AffectedObject, PageLink, ProblemDescription, RawProblem
from coordination.health.rules.definitions import CauseDefinition, Ongoing, Params, RuleSet
from coordination.health.rules.stall_problems import stalled_queue
from coordination.health.rules.task_links import link_to_tasks_of
from coordination.health.rules.text_parts import (
    is_task_queue,
    name_list,
    queue_label,
    queue_name,
    with_detail,
    with_error,
)
from coordination.queues.core.attempt_history import AttemptHistory


def problems_of(
    histories: Iterable[AttemptHistory],
    ongoing: Ongoing,
    *,
    now_ms: int,
    are_messages_gone: Callable[[str, WorkFailure], bool],
    count_waiting: Callable[[str, Sequence[str]], int] = lambda _key, messages: len(messages),
) -> Iterator[RawProblem]:
    """Yield the problems in the consumers' histories, in which the present is time 0.

    The two functions take a queue's key, and know what was purged or cancelled since the failures.
    """
    by_queue = defaultdict(list)
    for history in histories:
        by_queue[history.queue].append(history.shifted(now_ms))
    for key, of_queue in by_queue.items():
        if skipped := list(_skipped_tasks(key, of_queue, now_ms)):
            yield max(skipped, key=lambda problem: problem.status.severity)
        is_ongoing = (Cause.QUEUE_FAILING, key) in ongoing
        failing = [
            work
            for work in find_failing_work(of_queue, now_ms=now_ms, is_ongoing=is_ongoing)
            if count_waiting(key, work.messages) >= NOTICE_MESSAGES_MIN
        ]
        failure = find_failure(of_queue, now_ms=now_ms, is_ongoing=is_ongoing)
        is_failing = (
            failure is not None
            and failure.is_confirmed
            and (failure.is_dead_lettering or not are_messages_gone(key, failure))
        )
        yield from _failure_problems(key, failure if is_failing else None, failing)


def _failure_problems(
    key: str, failure: WorkFailure | None, failing: Sequence[FailingWork]
) -> Iterator[RawProblem]:
    if failure and not failure.is_burst:
        names = dict.fromkeys([*failure.names, *(work.task for work in failing if work.task)])
        yield _failing_queue(key, replace(failure, names=tuple(names)))
        return
    if failure:
        yield _burst(key, failure)
    if failing:
        yield _partly_failing_queue(key, failing)


def _skipped_tasks(key: str, histories: list[AttemptHistory], now_ms: int) -> Iterator[RawProblem]:
    for task in sorted({history.task for history in histories if history.skipped_ms}):
        of_task = [history for history in histories if history.task == task]
        if runs := find_skipped_runs(of_task, now_ms=now_ms):
            status = HealthStatus.DEGRADED if runs.is_overdue else HealthStatus.OK
            yield stalled_queue(key, status, since_ms=runs.since_ms, task=task, is_skipped=True)


def _burst(key: str, failure: WorkFailure) -> RawProblem:
    """Return the problem that the queue's statistics show only later, and only to an observer."""
    problem = _failing_queue(key, failure)
    params = {**problem.params, "count": failure.failed, "grows": True}
    return replace(problem, cause=Cause.DEAD_LETTERS, status=HealthStatus.DEGRADED, params=params)


def _failing_queue(key: str, failure: WorkFailure) -> RawProblem:
    return RawProblem(
        cause=Cause.QUEUE_FAILING,
        subject=key,
        status=HealthStatus.DOWN if failure.is_stopped else HealthStatus.DEGRADED,
        params={
            "failed": failure.failed,
            "attempts": failure.attempts,
            "task": name_list(failure.names),
            "error": failure.error,
            "affected": [AffectedObject("queue", key, queue_name(key))],
        },
        since_ms=failure.since_ms,
        evidence_ms=failure.evidence_ms,
    )


def _partly_failing_queue(key: str, failing: Sequence[FailingWork]) -> RawProblem:
    worst = max(failing, key=lambda work: (work.is_lasting, len(work.messages)))
    names = dict.fromkeys(work.task for work in (worst, *failing) if work.task)
    return RawProblem(
        cause=Cause.QUEUE_FAILING,
        subject=key,
        status=HealthStatus.DEGRADED if worst.is_lasting else HealthStatus.OK,
        params={
            "awaiting_retry": sum(len(work.messages) for work in failing),
            "is_lasting": worst.is_lasting,
            "task": name_list(list(names)),
            "error": worst.error,
            "affected": [AffectedObject("queue", key, queue_name(key))],
        },
        since_ms=worst.since_ms,
        evidence_ms=worst.evidence_ms,
    )


def _describe_partly_failing(key: str, params: Params) -> ProblemDescription:
    count = params["awaiting_retry"]
    if is_task_queue(key):
        lasting = _("Some tasks of the queue {name} keep failing")
        brief = _("Failed tasks of the queue {name} wait for a retry")
        effect = _("At least {count:,} tasks have failed, and no retry has succeeded.")
        fix = _("Read their errors and fix the cause. Then run them now, or cancel them.")
        link = link_to_tasks_of(key, _("View failing tasks"), status="retrying,failed")
    else:
        lasting = _("Some messages of the queue {name} keep failing")
        brief = _("Failed messages of the queue {name} wait for a retry")
        effect = _("At least {count:,} messages have failed, and no retry has succeeded.")
        fix = _("Read their errors and fix the cause.")
        link = PageLink(_("View queue"), "queue", key=key)
    title = format_lazy(lasting if params["is_lasting"] else brief, name=queue_label(key))
    return ProblemDescription(
        with_detail(title, params["task"], params["error"]),
        format_lazy(effect, count=count),
        fix,
        link=link,
    )


def _describe(key: str, params: Params) -> ProblemDescription:
    if "awaiting_retry" in params:
        return _describe_partly_failing(key, params)
    error = params.get("error", "")
    effect = format_lazy(
        _("{failed:,} of the last {attempts:,} attempts have failed."),
        failed=params.get("failed", 0),
        attempts=params.get("attempts", 0),
    )
    if is_task_queue(key):
        title = _("Tasks of the queue {name} are failing")
        fix = _(
            "Read their errors and fix the cause. Then retry the tasks that have no attempt left."
        )
        link = link_to_tasks_of(key, _("View failing tasks"), status="retrying,failed")
    else:
        title = _("Messages of the queue {name} are failing")
        fix = _("Read their errors and fix the cause. Then redrive any dead letters.")
        link = PageLink(_("View queue"), "queue", key=key)
    return ProblemDescription(
        with_detail(format_lazy(title, name=queue_label(key)), params.get("task", ""), error),
        with_error(effect, error),
        fix,
        link=link,
    )


RULES: Final = RuleSet(causes={Cause.QUEUE_FAILING: CauseDefinition(_describe)})
