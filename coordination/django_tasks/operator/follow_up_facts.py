"""Finds the final steps and failure handlers that are long due, for health."""

from collections.abc import Iterator
from contextlib import suppress
from datetime import datetime, timedelta
from typing import Final

from django.db import DatabaseError, connections
from django.db.models import Exists, F, Max, OuterRef
from django.utils import timezone

from coordination import conf
from coordination.connections.django_db.deadlines import statement_deadlines
from coordination.connections.django_db.introspection import has_table, writable_aliases
from coordination.django_tasks.configured_backends import task_backends
from coordination.django_tasks.core.health_facts import OVERDUE_MS, OverdueFollowUp
from coordination.django_tasks.follow_ups.tables import PartOutcome, TaskGroup, TaskPart
from coordination.django_tasks.operator.task_groups import GroupAddress, final_task_of, parts_with
from coordination.django_tasks.tables import TaskRow
from coordination.kernel.timestamps import to_us
from coordination.runtime.datetimes import instants

GROUP_ROWS: Final = 20
"""How many groups without a pending part are examined in each database."""
PART_ROWS: Final = 250
"""How many of a group's last parts with each outcome tell when it ended."""
FAILURE_ROWS: Final = 2_000
"""How many of the latest failures are examined. The search has no index."""


def read_overdue_follow_ups() -> list[OverdueFollowUp]:
    """Search each database that responds, with one connection at a time."""
    result_databases = task_backends().databases
    due_before = timezone.now() - timedelta(milliseconds=OVERDUE_MS)
    found: list[OverdueFollowUp] = []
    for using in writable_aliases() if result_databases else ():
        try:
            with suppress(DatabaseError), statement_deadlines():  # a ping reports the outage
                if has_table(using, TaskGroup._meta.db_table):
                    found += _final_steps(due_before, using)
                    found += _handlers(due_before, using) if using in result_databases else ()
        finally:
            connections.close_all()
    return found


def _final_steps(due_before: datetime, using: str) -> Iterator[OverdueFollowUp]:
    pending = TaskPart.objects.filter(group_id=OuterRef("pk"), outcome=PartOutcome.PENDING)
    # An open group's check is due soon. The bound keeps most finished ones out of the index scan.
    open_groups = TaskGroup.objects.using(using).filter(
        node=conf.current().node,
        check_at__lt=timezone.now() + timedelta(milliseconds=OVERDUE_MS),
        finished_at=None,
        created_at__lt=due_before,
    )
    # Unlike NOT EXISTS, this cannot become a join that reads all pending parts.
    states = open_groups.annotate(is_pending=Exists(pending)).values_list("pk", "is_pending")
    ids = [id_ for id_, is_pending in states.order_by("created_at") if not is_pending]
    for group in open_groups.filter(pk__in=ids[:GROUP_ROWS]):
        address = GroupAddress(using, group.pk)
        if (ended_at := _ended_at(group, address)) < due_before:
            yield OverdueFollowUp(final_task_of(group), _ms(ended_at), group.pk, using)


def _ended_at(group: TaskGroup, address: GroupAddress) -> datetime:
    ids: list[str] = []
    for outcome in PartOutcome.SUCCEEDED, PartOutcome.FAILED:
        ids += parts_with(outcome, address).reverse().values_list("task_id", flat=True)[:PART_ROWS]
    tasks = TaskRow.objects.using(group.results_database).filter(pk__in=ids)
    return tasks.aggregate(at=Max("finished_at"))["at"] or group.created_at


def _handlers(due_before: datetime, using: str) -> Iterator[OverdueFollowUp]:
    from coordination.django_tasks.message_body import ON_FAILURE  # needs the framework

    failures = TaskRow.objects.using(using).filter(status="FAILED", finished_at__lt=due_before)
    times = failures.order_by("-finished_at").values_list("finished_at", flat=True)
    if beyond := list(times[FAILURE_ROWS:][:1]):
        failures = failures.filter(finished_at__gte=beyond[0])
    awaited = failures.filter(**{f"call__{ON_FAILURE}__node": conf.current().node})
    missed = awaited.exclude(reported_at=F("finished_at"))
    for id_, task, at in missed.values_list("pk", f"call__{ON_FAILURE}__task", "finished_at"):
        yield OverdueFollowUp(task, _ms(at), id_)


def _ms(moment: datetime) -> int:
    return to_us(instants(moment)[0]) // 1000
