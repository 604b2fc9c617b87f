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
from coordination.health.rules.text_parts import queue_name, with_error
from coordination.workers.types import QueueStall


def _find(facts: HealthFacts) -> Iterator[RawProblem]:
    """Yield the problems for the stalls in the heartbeats of the running processes."""
    stalls = [
        replace(stall, ms=stall.ms + last.ago_ms)
        for last in facts.heartbeats or ()
        if not last.is_silent
        for stall in last.report.stalls
    ]
    return stalled_queues(stalls, facts.now_ms)


def stalled_queues(stalls: Iterable[QueueStall], now_ms: int) -> Iterator[RawProblem]:
    """Yield one problem for each queue, with the error of its longest stall."""
    longest = {stall.queue: stall for stall in sorted(stalls, key=lambda stall: stall.ms)}
    for key, stall in longest.items():
        affected = [AffectedObject("queue", key, queue_name(key))]
        yield RawProblem(
            cause=Cause.QUEUE_STALLED,
            subject=key,
            status=HealthStatus.DEGRADED,
            params={"error": stall.error, "affected": affected},
            since_ms=now_ms - stall.ms,
        )


def _describe_stall(queue: str, params: Params) -> ProblemDescription:
    effect = _("Its consumer cannot start messages, and keeps putting them back.")
    return ProblemDescription(
        format_lazy(_("The queue {name} is stalled"), name=queue_name(queue)),
        with_error(effect, params.get("error", "")),
        _("Fix the cause of the error. The messages have used no attempt, and then run."),
    )


RULES: Final = RuleSet(find=_find, causes={Cause.QUEUE_STALLED: CauseDefinition(_describe_stall)})
