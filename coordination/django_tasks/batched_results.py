"""Changes the results of many tasks with one statement, on PostgreSQL.

These statements cover only the usual course of a task. `results` handles every other case, and
other databases, one row at a time.
"""

import json
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any, Final

from coordination import conf
from coordination.connections.postgresql.pool import PostgreSQLPool, Row
from coordination.django_tasks.results import HEARTBEAT_TIMEOUT
from coordination.django_tasks.row_encryption import converted, with_current_key
from coordination.django_tasks.tables import TaskRow
from coordination.queues.stores.postgresql.store import Companion
from coordination.runtime.process_identity import identity

DEADLINE_MS: Final = 5_000

# A join with the argument could make PostgreSQL scan the table.
_LISTED: Final = "t.id = ANY(ARRAY(SELECT jsonb_object_keys($1::jsonb)))"
# If a crash of the server loses this change, the tasks only show as READY while they run.
_START: Final = f"""
UPDATE concord_task t SET status = 'RUNNING', receipt = $1::jsonb -> t.id ->> 0,
    is_last = ($1::jsonb -> t.id -> 1)::boolean, workers = jsonb_build_array($2::text),
    started_at = $3::timestamptz, last_attempted_at = $3::timestamptz,
    heard_until = now() + interval '{HEARTBEAT_TIMEOUT.total_seconds()} s'
WHERE {_LISTED} AND status = 'READY' AND started_at IS NULL
RETURNING t.id, set_config('synchronous_commit', 'off', true)"""  # noqa: S608
_UNDO_START: Final = f"""
UPDATE concord_task t SET status = 'READY', receipt = '', is_last = false, workers = '[]',
    started_at = NULL, last_attempted_at = NULL, heard_until = NULL
WHERE {_LISTED} AND status = 'RUNNING' AND receipt = $1::jsonb ->> t.id
    AND jsonb_array_length(workers) = 1"""  # noqa: S608
_SUCCEED: Final = f"""
UPDATE concord_task t SET status = 'SUCCESSFUL', value = nullif($1::jsonb -> t.id -> 0, 'null'),
    finished_at = ($1::jsonb -> t.id ->> 1)::timestamptz, forget_at = $2::timestamptz
WHERE {_LISTED} AND status <> 'SUCCESSFUL'"""  # noqa: S608

Success = tuple[Any, str]
"""A task's return value as it is stored, and the time at which it finished."""


def insertion(row: TaskRow) -> Companion:
    """Return the call that inserts a new task's row together with its message."""
    call = converted(row, "call", with_current_key)
    return Companion(
        "concord_task_insert",
        json.dumps([row.pk, call, _text(row.enqueued_at), _text(row.forget_at)]),
    )


def start(attempts: Mapping[str, tuple[str, bool]], *, at: datetime, using: str) -> set[str]:
    """Mark those tasks as running that have never started, and return their ids.

    `attempts` maps each id to its receipt, and to whether this is the last attempt.
    """
    return {str(row[0]) for row in _run(_START, attempts, identity(), _text(at), using=using)}


def undo_start(receipts: Mapping[str, str], *, using: str) -> None:
    """Undo `start` for tasks that were released before they ran."""
    _run(_UNDO_START, receipts, using=using)


def success_of(row: TaskRow) -> Success:
    """Return the argument of `succeed` for a row that has succeeded in memory."""
    assert row.finished_at is not None
    return converted(row, "value", with_current_key), _text(row.finished_at)


def succeed(successes: Mapping[str, Success], *, using: str) -> None:
    """Record the success of tasks, unless another attempt already has."""
    prune_at = datetime.now(UTC) + timedelta(milliseconds=conf.current().history_ms)
    _run(_SUCCEED, successes, _text(prune_at), using=using)


def _text(at: datetime) -> str:
    return at.astimezone(UTC).isoformat()  # Django makes TIME_ZONE the zone of naive times


def _run(sql: str, tasks: Mapping[str, object], *params: str, using: str) -> Sequence[Row]:
    return _pool(using).run(sql, (json.dumps(tasks), *params), deadline_ms=DEADLINE_MS)


@conf.cached
def _pool(using: str) -> PostgreSQLPool:
    return PostgreSQLPool(using, store=using, rarely_blocks=True)
