"""Finds the final steps and failure handlers of Django's tasks that are not enqueued."""

from collections.abc import Iterator

from coordination.health.causes import Cause
from coordination.health.findings import RawProblem
from coordination.health.probes.inspections import Inspection
from coordination.health.rules.follow_up_problems import problems_of


class FollowUpInspection(Inspection):
    """Reads the open groups in each database, and the latest failures."""

    causes = frozenset({Cause.OUTBOX_STALLED})
    every_s = 30.0
    follows_servers = True
    rechecks_findings = False

    def _find(self) -> Iterator[RawProblem]:
        from coordination.django_tasks.operator.follow_up_facts import read_overdue_follow_ups

        return problems_of(read_overdue_follow_ups())
