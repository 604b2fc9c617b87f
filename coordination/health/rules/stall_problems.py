"""Finds and describes queues whose handlers hang, are skipped or cannot start."""

from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Final

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _

from coordination.health.causes import Cause, HealthStatus
from coordination.health.facts import HealthFacts
from coordination.health.findings import AffectedObject, PageLink, ProblemDescription, RawProblem
from coordination.health.rules.definitions import CauseDefinition, Params, RuleSet
from coordination.health.rules.task_links import link_to_tasks_of
from coordination.health.rules.text_parts import is_task_queue, queue_name, with_detail, with_error
from coordination.queues.core.stall_rules import QueueStall


def _find(facts: HealthFacts) -> Iterator[RawProblem]:
    """Yield the problems for the stalls in the heartbeats of the running processes."""
    stalls = [
        replace(stall, ms=stall.ms + last.ago_ms)
        for last in facts.heartbeats or ()
        if not last.is_silent
        for stall in (*last.report.stalls, *last.report.postponed)
    ]
    return stalled_queues(stalls, facts.now_ms)


def stalled_queues(stalls: Iterable[QueueStall], now_ms: int) -> Iterator[RawProblem]:
    """Yield one problem for each queue and cause, from its worst and longest stall."""
    ordered = sorted(stalls, key=lambda stall: (not stall.is_notice, stall.ms))
    worst = {(stall.queue, bool(stall.postponed)): stall for stall in ordered}
    for (key, is_postponed), stall in worst.items():
        problem = stalled_queue(
            key,
            HealthStatus.OK if stall.is_notice else HealthStatus.DEGRADED,
            since_ms=now_ms - stall.ms,
            error=stall.error,
            message=stall.postponed,
            task=stall.task,
            overrunning=stall.overrunning,
        )
        yield replace(problem, cause=Cause.LONG_POSTPONED) if is_postponed else problem


def stalled_queue(key: str, status: HealthStatus, *, since_ms: int, **params: object) -> RawProblem:
    """Return the problem of the queue with this key, whose work does not advance."""
    params["affected"] = [AffectedObject("queue", key, queue_name(key))]
    return RawProblem(
        cause=Cause.QUEUE_STALLED, subject=key, status=status, params=params, since_ms=since_ms
    )


def _describe_stall(queue: str, params: Params) -> ProblemDescription:
    task = params.get("task", "")
    terms = {"task": task} if task else {}
    fix = _(
        "Restart the worker. Give the code's calls a time limit, or set a timeout with the pool "
        '"processes", which can stop it.'
    )
    if params.get("is_hung"):
        title = _("Every thread of the queue {name} hangs")
        effect = _("No run has ended or advanced for a long time, so waiting work cannot start.")
        terms["status"] = "running"
    elif params.get("overrunning"):
        title = _("A thread of the queue {name} has outlived its timeout")
        effect = _("It still runs and keeps its locks, so later runs may wait or be skipped.")
    elif params.get("is_skipped"):
        title = _("Runs in the queue {name} keep being skipped")
        effect = _("The lock of their @locked decorator stays busy, so their work is not done.")
        fix = _("Find the lock's holder. If it hangs, restart its process.")
    elif is_task_queue(queue):
        title = _("The queue {name} is stalled")
        effect = _("Its worker cannot start tasks, and keeps putting them back.")
        fix = _("Fix the cause of the error. The tasks have used no attempt, and then run.")
    else:
        title = _("The queue {name} is stalled")
        effect = _("Its consumer cannot start messages, and keeps putting them back.")
        fix = _("Fix the cause of the error. The messages have used no attempt, and then run.")
    link = PageLink(_("View queue"), "queue", key=queue)
    if is_task_queue(queue):
        link = link_to_tasks_of(queue, _("View runs"), **terms)
    return ProblemDescription(
        with_detail(format_lazy(title, name=queue_name(queue)), task),
        with_error(effect, params.get("error", "")),
        fix,
        link=link,
    )


def _describe_postponed(queue: str, params: Params) -> ProblemDescription:
    title = _("A message of the queue {name} is postponed for very long")
    if is_task_queue(queue):
        title = _("A task of the queue {name} is postponed for very long")
    effect = _("{message} waits for an hour or more, because its code postpones it.")
    return ProblemDescription(
        format_lazy(title, name=queue_name(queue)),
        format_lazy(effect, message=params.get("message", "")),
        _("If that is not intended, find what it waits for, such as a lock that is still held."),
    )


RULES: Final = RuleSet(
    find=_find,
    causes={
        Cause.QUEUE_STALLED: CauseDefinition(_describe_stall),
        Cause.LONG_POSTPONED: CauseDefinition(_describe_postponed),
    },
)
