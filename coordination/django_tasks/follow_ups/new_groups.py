"""Saves a group in the transaction that enqueues its parts."""

import json
from collections.abc import Sequence
from datetime import datetime
from typing import Final

from django.db import connections
from django.utils import timezone

from coordination import conf
from coordination.connections.django_db.introspection import has_table
from coordination.django_tasks import value_encoding
from coordination.django_tasks.follow_ups.enqueuing import enqueue_follow_up
from coordination.django_tasks.follow_ups.group_sweeper import CHECK_MIN, TABLE
from coordination.django_tasks.follow_ups.groups import COUNT_NAMES
from coordination.django_tasks.follow_ups.tables import TaskGroup, TaskPart
from coordination.django_tasks.message_body import TaskCall
from coordination.django_tasks.row_encryption import converted_call, with_current_key
from coordination.exceptions import NotSupportedByStore
from coordination.queues.client import op_ids
from coordination.routers import migrate_advice

BATCH: Final = 1_000
_INSERT_PARTS: Final = """
INSERT INTO concord_task_part (group_id, task_id) SELECT %s, json_array_elements_text(%s::json)"""


def create(
    id_: str,
    task_ids: Sequence[str],
    then: TaskCall,
    *,
    task: str,
    results_database: str,
    prunable_at: datetime,
    using: str,
) -> None:
    """Save a group in the open transaction. Without parts, enqueue its final step instead."""
    then_id = op_ids.new()
    if not task_ids:
        kwargs = value_encoding.decode(then["kwargs"]) | dict.fromkeys(COUNT_NAMES, 0)
        enqueue_follow_up(then_id, then, kwargs, within=using)
        return
    if not has_table(using, TABLE):
        raise NotSupportedByStore(
            f"Database {using!r} has no {TABLE} table, which then= needs. {migrate_advice(using)}",
            store=using,
        )
    now = timezone.now()
    TaskGroup.objects.using(using).create(
        id=id_,
        node=conf.current().node,
        task=task[:255],
        results_database=results_database,
        size=len(task_ids),
        then_id=then_id,
        then_call=converted_call(then_id, then, with_current_key),
        created_at=now,
        prunable_at=prunable_at,
        check_at=now + CHECK_MIN,
    )
    for start in range(0, len(task_ids), BATCH):
        _insert_parts(id_, task_ids[start : start + BATCH], using)


def _insert_parts(group_id: str, task_ids: Sequence[str], using: str) -> None:
    if connections[using].vendor == "postgresql":
        with connections[using].cursor() as cursor:
            cursor.execute(_INSERT_PARTS, [group_id, json.dumps(task_ids)])
    else:
        parts = [TaskPart(group_id=group_id, task_id=task_id) for task_id in task_ids]
        TaskPart.objects.using(using).bulk_create(parts)
