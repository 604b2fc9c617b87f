"""Finds and describes queues whose consumers keep releasing messages without an attempt."""

from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Final

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _

from coordination.health.causes import Cause, HealthStatus
from coordination.health.facts import HealthFacts
from coordination.health.findings import AffectedObject, ProblemDescription, RawProblem
from coordination.health.rules.definitions import CauseDefinition, Params, RuleSet
from coordination.health.rules.text_parts import is_task_queue, queue_name, with_error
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
        affected = [AffectedObject("queue", key, queue_name(key))]
        yield RawProblem(
            cause=Cause.LONG_POSTPONED if is_postponed else Cause.QUEUE_STALLED,
            subject=key,
            status=HealthStatus.OK if stall.is_notice else HealthStatus.DEGRADED,
            params={"error": stall.error, "message": stall.postponed, "affected": affected},
            since_ms=now_ms - stall.ms,
        )


def _describe_stall(queue: str, params: Params) -> ProblemDescription:
    effect = _("Its consumer cannot start messages, and keeps putting them back.")
    return ProblemDescription(
        format_lazy(_("The queue {name} is stalled"), name=queue_name(queue)),
        with_error(effect, params.get("error", "")),
        _("Fix the cause of the error. The messages have used no attempt, and then run."),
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
