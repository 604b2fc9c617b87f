"""Deletes and restores the keys of a whole batch of unique tasks, on PostgreSQL.

The order is that of `starting`: delete the keys, mark the rows as running, and delete again.
"""

import json
import logging
from collections.abc import Collection, Mapping
from typing import Final

from coordination.connections.database_errors import DATABASE_ERRORS
from coordination.django_tasks.batched_results import DEADLINE_MS, results_pool
from coordination.django_tasks.message_body import TaskCall
from coordination.django_tasks.unique.repository import key_columns

logger = logging.getLogger(__name__)

_OF_TASKS: Final = """
concord_task_key WHERE task_id = ANY (ARRAY(SELECT jsonb_array_elements_text(%(ids)s::jsonb)))"""
_DELETE: Final = f"""
WITH deleted AS (
    DELETE FROM concord_task_key
    WHERE task_id = ANY (ARRAY(SELECT task_id FROM {_OF_TASKS} FOR UPDATE SKIP LOCKED))
    RETURNING task_id)
SELECT task_id FROM {_OF_TASKS} EXCEPT SELECT task_id FROM deleted"""  # noqa: S608
_RESTORE: Final = """
INSERT INTO concord_task_key (task_id, digest, due_ms, priority, expires_ms)
SELECT key ->> 0, key ->> 1, (key ->> 2)::bigint, (key ->> 3)::int, (key ->> 4)::bigint
FROM jsonb_array_elements(%s::jsonb) AS key ON CONFLICT DO NOTHING"""


def delete_free(task_ids: Collection[str], *, using: str) -> set[str]:
    """Delete the keys that no caller holds, and return the tasks that now have none."""
    if not task_ids:
        return set()
    params = {"ids": json.dumps(list(task_ids))}
    held = results_pool(using).rows(_DELETE, params, deadline_ms=DEADLINE_MS)
    return set(task_ids).difference(id_ for (id_,) in held)


def restore(calls: Mapping[str, TaskCall], *, using: str) -> None:
    """Let callers join these tasks again, as soon as their rows say that they wait."""
    if not calls:
        return
    keys = json.dumps([key_columns(id_, call) for id_, call in calls.items()])
    try:
        results_pool(using).rows(_RESTORE, [keys], deadline_ms=DEADLINE_MS)
    except DATABASE_ERRORS as error:  # callers then enqueue other tasks
        logger.warning("Could not restore the unique keys of %s tasks: %s", len(calls), error)
