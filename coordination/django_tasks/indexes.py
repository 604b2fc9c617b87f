"""The expressions of the PostgreSQL indexes that serve the task list and its summary.

Each must equal its definition in the migration, or the index is not used.

A worker's functions keep plans that were made for an empty table, where all indexes look equally
cheap. Their conditions must therefore match no key of these indexes, and imply no index's WHERE
clause. No index may contain `heard_until`, so that a heartbeat stays a HOT update.
"""

from __future__ import annotations

from datetime import UTC, datetime, timedelta, tzinfo
from enum import IntEnum
from typing import Final


class TaskStage(IntEnum):
    """As much of a task's state as does not depend on the current time."""

    IMMEDIATE = 1
    DEFERRED = 2
    """It has a `run_after`, so it is scheduled or waiting."""
    RETRYING = 3
    RUNNING = 4
    """If its worker is lost, it shows as retrying or failed."""
    FAILED = 5
    CANCELLED = 6
    SUCCESSFUL = 7


NAME: Final = "split_part(call ->> 'task', '#', 1)"

# concord_task_by_stage: (STAGE, enqueued_at, DUE)
STAGE: Final = (
    "CASE WHEN status = 'SUCCESSFUL' THEN 7 WHEN status = 'RUNNING' THEN 4 "
    "WHEN status = 'FAILED' THEN 5 + is_cancelled::int WHEN receipt <> '' THEN 3 "
    "WHEN call ->> 'run_after' IS NULL THEN 1 ELSE 2 END"
)

# concord_task_by_name: (NAME_KEY, enqueued_at) WHERE IS_NOT_RUNNING
NAME_KEY: Final = f"hashtextextended({NAME}, {STAGE})"
IS_NOT_RUNNING: Final = "status <> 'RUNNING'"

# concord_task_by_due: (DUE) WHERE IS_DEFERRED
DUE: Final = "concord_task_due(call ->> 'run_after')"
IS_DEFERRED: Final = "status = 'READY' AND receipt = '' AND call ->> 'run_after' IS NOT NULL"

# concord_task_by_outcome: (OUTCOME_KEY, ENDED_AT) WHERE HAS_OUTCOME
OUTCOME_KEY: Final = f"hashtextextended({NAME} || status, (workers -> 1 IS NULL)::int)"
ENDED_AT: Final = "coalesce(finished_at, last_attempted_at)"
HAS_OUTCOME: Final = f"{ENDED_AT} IS NOT NULL AND {IS_NOT_RUNNING} AND NOT is_cancelled"


def due_ranges(now: datetime, zone: tzinfo, *, is_due: bool) -> list[str]:
    """Return the conditions on `DUE` of the tasks that are due, or else of those that are not."""
    aware = _seconds(now.astimezone(UTC))
    naive = -_seconds(now.astimezone(zone))
    if is_due:
        return [f"{DUE} BETWEEN {naive} AND {aware}"]
    return [f"{DUE} > {aware}", f"{DUE} < {naive}"]


def _seconds(moment: datetime) -> int:
    return (moment - datetime(1, 1, 1, tzinfo=moment.tzinfo)) // timedelta(seconds=1)
