"""Finds and describes rejected calls of Concord's Celery tasks."""

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _

from coordination.health import thresholds
from coordination.health.causes import Cause, HealthStatus
from coordination.health.findings import ProblemDescription, RawProblem
from coordination.health.rules.definitions import CauseDefinition, Params, RuleSet
from coordination.health.rules.text_parts import with_error

PROBLEM_MS: Final = 15 * 60_000
NOTICE_MS: Final = 24 * 3_600_000
"""For how long after the last rejection it is a problem, and for how long a notice."""


class Rejection(NamedTuple):
    """The last rejected message of one task on one node."""

    task: str
    node: str
    reason: str
    at_ms: int


def rejected_calls(rejections: Iterable[Rejection], *, now_ms: int) -> Iterator[RawProblem]:
    """Yield a problem or notice for each node whose workers have recently rejected messages."""
    recent = [each for each in rejections if now_ms - each.at_ms < NOTICE_MS]
    for node in sorted({each.node for each in recent}):
        of_node = [each for each in recent if each.node == node]
        last = max(of_node, key=lambda each: each.at_ms)
        yield RawProblem(
            cause=Cause.CALLS_REJECTED,
            subject=node,
            status=HealthStatus.DEGRADED if now_ms - last.at_ms < PROBLEM_MS else HealthStatus.OK,
            params={
                "calls": sorted(each.task for each in of_node)[: thresholds.AFFECTED_MAX],
                "error": last.reason,
            },
        )


def _describe(node: str, params: Params) -> ProblemDescription:
    effect = format_lazy(
        _("These calls did not run: {names}."), names=", ".join(params.get("calls", ()))
    )
    return ProblemDescription(
        format_lazy(_("The workers of {name} have rejected calls"), name=node),
        with_error(effect, params.get("error", "")),
        format_lazy(
            _("Find the sender in the workers' log. If it may call, allow it in {setting}."),
            setting="COORDINATION['SIGNING']",
        ),
    )


RULES: Final = RuleSet(causes={Cause.CALLS_REJECTED: CauseDefinition(_describe)})
