"""Finds and describes the final steps and failure handlers that are due, but not enqueued.

They share the outbox's cause, under which their incidents are stored.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import Final
from urllib.parse import quote

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _

from coordination.django_tasks.core.health_facts import OverdueFollowUp
from coordination.health.causes import Cause, HealthStatus
from coordination.health.findings import PageLink, ProblemDescription, RawProblem
from coordination.health.rules.definitions import Params

FOLLOWS: Final = "follows"
"""The parameter that tells such a problem from an outbox's. It has the id of a task or a group."""


def problems_of(overdue: Iterable[OverdueFollowUp]) -> Iterator[RawProblem]:
    """Yield one problem for each task's name."""
    by_task = defaultdict(list)
    for follow_up in overdue:
        by_task[follow_up.task].append(follow_up)
    for task, follow_ups in by_task.items():
        oldest = min(follow_ups, key=lambda follow_up: follow_up.since_ms)
        yield RawProblem(
            cause=Cause.OUTBOX_STALLED,
            subject=task,
            status=HealthStatus.DEGRADED,
            params={
                FOLLOWS: oldest.follows,
                "group_database": oldest.group_database,
                "count": len(follow_ups),
                "store": "",
                "error": "",
            },
            since_ms=oldest.since_ms,
        )


def describe(task: str, params: Params) -> ProblemDescription:
    """Return the texts of a problem that has the parameter `FOLLOWS`."""
    if database := params.get("group_database"):
        title = _("The final step {name} is overdue")
        effect = _("Every part of its group has ended, but it has not been enqueued.")
        label = _("View task group")
        path = f"groups/{database}/{params[FOLLOWS]}/"
    else:
        title = _("The failure handler {name} is overdue")
        effect = _("A task has failed, but its handler has not been enqueued.")
        label = _("View failed task")
        path = f"{params[FOLLOWS]}/"
    return ProblemDescription(
        format_lazy(title, name=task),
        effect,
        _("Check that its queue is neither paused nor full, and read the sweeper's log."),
        link=PageLink(label, "task-results", quote(path)),
    )
