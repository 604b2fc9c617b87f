"""Lets the task list, its summary and the reconciler read only the rows that they need.

`django_tasks/indexes.py` explains the expressions.
"""

from django.db import models

from coordination.migrations._indexes import AddIndexOnline, AddPostgreSQLIndex
from coordination.migrations._online import OnlineMigration

NAME = "split_part(call ->> 'task', '#', 1)"
DUE = "concord_task_due(call ->> 'run_after')"
ENDED_AT = "coalesce(finished_at, last_attempted_at)"
STAGE = (
    "CASE WHEN status = 'SUCCESSFUL' THEN 7 WHEN status = 'RUNNING' THEN 4 "
    "WHEN status = 'FAILED' THEN 5 + is_cancelled::int WHEN receipt <> '' THEN 3 "
    "WHEN call ->> 'run_after' IS NULL THEN 1 ELSE 2 END"
)
DEFINITIONS = {
    "concord_task_by_stage": f"(({STAGE}), enqueued_at, {DUE})",
    "concord_task_by_name": (
        f"(hashtextextended({NAME}, {STAGE}), enqueued_at) WHERE status <> 'RUNNING'"
    ),
    "concord_task_by_due": (
        f"({DUE}) WHERE status = 'READY' AND receipt = '' AND call ->> 'run_after' IS NOT NULL"
    ),
    "concord_task_by_outcome": (
        f"(hashtextextended({NAME} || status, (workers -> 1 IS NULL)::int), ({ENDED_AT})) "
        f"WHERE {ENDED_AT} IS NOT NULL AND status <> 'RUNNING' AND NOT is_cancelled"
    ),
}


class Migration(OnlineMigration):
    dependencies = [("coordination", "0071_list_indexes")]
    operations = [
        *(
            AddPostgreSQLIndex(name, table="concord_task", definition=definition)
            for name, definition in DEFINITIONS.items()
        ),
        AddIndexOnline(
            "taskrow",
            models.Index(
                fields=["finished_at"],
                condition=models.Q(status="FAILED"),
                name="concord_task_failed_at",
            ),
        ),
        AddIndexOnline(
            "taskrow",
            models.Index(
                fields=["enqueued_at"],
                condition=models.Q(has_obsolete_message=True),
                name="concord_task_obsolete",
            ),
        ),
    ]
