"""Reads the groups of `enqueue_many(then=...)` for display."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from typing import Final, NamedTuple

from django.db import connections
from django.db.models import QuerySet

from coordination.connections.django_db.deadlines import statement_deadline
from coordination.connections.django_db.introspection import has_table
from coordination.django_tasks.follow_ups.tables import PartOutcome, TaskGroup, TaskPart
from coordination.django_tasks.tables import TaskRow
from coordination.kernel.text_sanitizer import storable

JOINED_GROUP_ROWS: Final = 20
"""How many of the parts that have joined one unique task are read."""


class GroupAddress(NamedTuple):
    """Where a group is stored."""

    database: str
    id: str


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupStatus:
    """A group and the counts of its parts. It lacks the final step's arguments."""

    address: GroupAddress
    task: str
    results_database: str
    size: int
    pending: int
    failed: int
    final_task: str
    final_id: str
    created_at: datetime
    finished_at: datetime | None
    """When the final step was enqueued."""

    @property
    def ended(self) -> int:
        return self.size - self.pending

    @property
    def succeeded(self) -> int:
        return self.ended - self.failed


def groups_of(row: TaskRow) -> list[GroupAddress]:
    """Return the groups of which a task is a part. Raises DatabaseError."""
    from coordination.django_tasks.message_body import GROUP, UNIQUE, is_part  # needs the framework

    found = [GroupAddress(*row.call[GROUP])] if is_part(row.call) else []
    if UNIQUE in row.call:  # a caller joins only in a transaction on the database of the results
        using = str(row._state.db)
        parts = TaskPart.objects.using(using).filter(task_id=row.pk)
        with statement_deadline(using):
            ids = parts.values_list("group_id", flat=True)[:JOINED_GROUP_ROWS]
            found += [GroupAddress(using, id_) for id_ in ids]
    return list(dict.fromkeys(found))


def read_group(address: GroupAddress) -> GroupStatus | None:
    """Return a group's status, or None if it is unknown or was pruned. Raises DatabaseError.

    It counts the index entries of an open group's pending and failed parts, and reads no task.
    """
    using = address.database
    if using not in connections.settings or not has_table(using, TaskGroup._meta.db_table):
        return None
    with statement_deadline(using):
        group = TaskGroup.objects.using(using).filter(pk=storable(address.id)).first()
        if group is None:
            return None
        pending, failed = 0, group.failed
        if failed is None:
            # In this order, a part that fails in between is not taken for a success.
            pending = parts_with(PartOutcome.PENDING, address).count()
            failed = min(parts_with(PartOutcome.FAILED, address).count(), group.size - pending)
    return GroupStatus(
        address=address,
        task=group.task,
        results_database=group.results_database,
        size=group.size,
        pending=pending,
        failed=failed,
        final_task=final_task_of(group),
        final_id=group.then_id,
        created_at=group.created_at,
        finished_at=group.finished_at,
    )


def final_task_of(group: TaskGroup) -> str:
    """Return the dotted path of a group's final step."""
    return str(group.then_call["task"]).partition("#")[0]


def parts_with(outcome: PartOutcome, address: GroupAddress) -> QuerySet[TaskPart]:
    """Return a group's parts with one outcome, in the order of their calls and of their index."""
    parts = TaskPart.objects.using(address.database)
    return parts.filter(group_id=address.id, outcome=outcome).order_by("pk")
