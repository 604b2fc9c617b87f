"""Finds and describes periodic tasks that are overdue or have failed."""

from collections.abc import Iterator, Sequence
from typing import Final

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _

from coordination.django_tasks.core.health_facts import FAILING_RUNS, RunFacts, ScheduleFacts
from coordination.health.causes import Cause, HealthStatus
from coordination.health.findings import PageLink, ProblemDescription, RawProblem
from coordination.health.rules.definitions import CauseDefinition, Params, RuleSet
from coordination.health.rules.task_links import link_to_tasks
from coordination.health.rules.text_parts import with_error
from coordination.kernel.schedule_keys import task_path

FAILED_MS: Final = 30_000
"""How long a frequent schedule has to follow a failed run with a success."""


def problems_of(schedule: ScheduleFacts, now_ms: int) -> Iterator[RawProblem]:
    """Yield the problems of one schedule."""
    if schedule.overdue_ms is not None:
        yield RawProblem(
            cause=Cause.SCHEDULE_OVERDUE,
            subject=schedule.name,
            status=HealthStatus.DEGRADED,
            params={"error": schedule.error},
            since_ms=now_ms - schedule.overdue_ms,
        )
    since_success = _since_success(schedule.runs)
    failing = [run for run in since_success if run.exception or run.status == "FAILED"]
    has_failed = any(run.status == "FAILED" and run.age_ms >= FAILED_MS for run in failing)
    if has_failed or len(failing) >= FAILING_RUNS:
        is_refused = all(run.was_refused for run in failing)
        yield RawProblem(
            cause=Cause.SCHEDULE_FAILED,
            subject=schedule.name,
            status=HealthStatus.OK if is_refused else HealthStatus.DEGRADED,
            params={"error": failing[0].exception, "backend": schedule.backend},
            since_ms=now_ms - failing[-1].age_ms,
        )


def _since_success(newest_first: Sequence[RunFacts]) -> Iterator[RunFacts]:
    skipped = 0
    for run in newest_first:
        skipped += run.was_skipped
        is_done = run.status == "SUCCESSFUL" and not run.was_skipped
        if is_done or skipped >= FAILING_RUNS:  # older successes have not been read
            return
        yield run


def _describe_overdue(name: str, params: Params) -> ProblemDescription:
    error = params.get("error", "")
    fix = _("Check that a sweeper with this task is running, and read its log.")
    if error:
        fix = _("Fix the cause of the error. The sweeper then enqueues the run.")
    return ProblemDescription(
        format_lazy(_("The periodic task {name} is overdue"), name=name),
        with_error(_("A run is due, but has not been enqueued."), error),
        fix,
        link=PageLink(_("View schedule"), "schedule"),
    )


def _describe_failed(name: str, params: Params) -> ProblemDescription:
    backend = params.get("backend", "")
    return ProblemDescription(
        format_lazy(_("The periodic task {name} has failed"), name=name),
        with_error(_("No later run has succeeded."), params.get("error", "")),
        _("Read the error and fix the cause. Then retry the last run, or wait for the next one."),
        link=link_to_tasks(_("View runs"), backend=backend, task=task_path(name)),
    )


RULES: Final = RuleSet(
    causes={
        Cause.SCHEDULE_OVERDUE: CauseDefinition(_describe_overdue, recovers_slowly=True),
        Cause.SCHEDULE_FAILED: CauseDefinition(_describe_failed),
    }
)
