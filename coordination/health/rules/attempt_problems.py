"""Describes queues whose attempts mostly fail."""

from typing import Final

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _

from coordination.health.causes import Cause, HealthStatus
from coordination.health.findings import AffectedObject, PageLink, ProblemDescription, RawProblem
from coordination.health.rules.definitions import CauseDefinition, Params, RuleSet
from coordination.health.rules.task_links import link_to_tasks_of
from coordination.health.rules.text_parts import is_task_queue, queue_label, queue_name, with_error
from coordination.queues.core.failure_rules import QueueFailure
from coordination.translatable import Text, join_sentences


def failing_queue(key: str, failure: QueueFailure) -> RawProblem:
    """Return the problem of the queue with this key."""
    return RawProblem(
        cause=Cause.QUEUE_FAILING,
        subject=key,
        status=HealthStatus.DOWN if failure.is_stopped else HealthStatus.DEGRADED,
        params={
            "failed": failure.failed,
            "attempts": failure.attempts,
            "task": failure.task,
            "error": failure.exception,
            "affected": [AffectedObject("queue", key, queue_name(key))],
        },
        since_ms=failure.since_ms,
    )


def _describe(key: str, params: Params) -> ProblemDescription:
    effect: Text = format_lazy(
        _("{failed:,} of the last {attempts:,} attempts have failed."),
        failed=params.get("failed", 0),
        attempts=params.get("attempts", 0),
    )
    if task := params.get("task"):
        culprit = format_lazy(_("The latest failures include {task}."), task=task)
        effect = join_sentences(effect, culprit)
    if is_task_queue(key):
        title = _("The tasks of the queue {name} are failing")
        fix = _(
            "Read their errors and fix the cause. Then retry the tasks that have no attempt left."
        )
        link = link_to_tasks_of(key, _("View failing tasks"), status="retrying,failed")
    else:
        title = _("The messages of the queue {name} are failing")
        fix = _("Read their errors and fix the cause. Then redrive any dead letters.")
        link = PageLink(_("View queue"), "queue", key=key)
    return ProblemDescription(
        format_lazy(title, name=queue_label(key)),
        with_error(effect, params.get("error", "")),
        fix,
        link=link,
    )


RULES: Final = RuleSet(causes={Cause.QUEUE_FAILING: CauseDefinition(_describe)})
