"""Changes the results of many tasks with one statement, on PostgreSQL.

These statements cover only the usual course of a task. `results` handles every other case, and
other databases, one row at a time. If the queue is in the same database, a change is a companion of
the queue's own statement. `functions.sql` describes the functions.
"""

import json
from collections.abc import Collection, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any, Final, NamedTuple

from django.db import connections

from coordination import conf
from coordination.connections.postgresql.pool import PostgreSQLPool
from coordination.django_tasks.core.free_runs import FreeRun
from coordination.django_tasks.message_body import TaskCall
from coordination.django_tasks.results import (
    HEARTBEAT_TIMEOUT,
    enqueued_at,
    first_prune_at,
    new_row,
)
from coordination.django_tasks.row_encryption import converted, converted_call, with_current_key
from coordination.django_tasks.tables import TaskRow
from coordination.queues.core.types import RESULT_TTL_MS
from coordination.queues.stores.companions import Companion
from coordination.runtime.datetimes import for_orm
from coordination.runtime.process_identity import identity
from coordination.security.encryption import current_key_id

DEADLINE_MS: Final = 5_000

_INSERT_MANY: Final = """
INSERT INTO concord_task (id, call, status, enqueued_at, forget_at, workers, errors,
    receipt, is_last)
SELECT key, value, 'READY', %s::timestamptz, %s::timestamptz, '[]', '[]', '', false
FROM jsonb_each(%s::jsonb) ON CONFLICT DO NOTHING"""
_START: Final = "SELECT concord_task_start(%s, %s)"
# The aggregate locks the rows before the function runs. After a lost reply, the statement
# recognizes its own effect by the time.
_SUCCEED: Final = """
WITH given AS (SELECT %s::jsonb AS outcomes), first AS (
    SELECT id FROM concord_task
    WHERE id = ANY (ARRAY(SELECT jsonb_object_keys(outcomes -> 'successes') FROM given))
        AND (status <> 'SUCCESSFUL'
            OR finished_at = (SELECT outcomes -> 'successes' -> id ->> 1 FROM given)::timestamptz)
    FOR NO KEY UPDATE)
SELECT jsonb_agg(id)::text, concord_task_finish((SELECT outcomes FROM given)) FROM first"""
# A join with the argument could make PostgreSQL scan the table.
# The caller of `stop()` may keep a row locked, which must not delay the other heartbeats.
# A task that was reserved within the last second may still be waiting for a thread.
_RENEW_HEARTBEATS: Final = """
UPDATE concord_task SET heard_until = now() + make_interval(secs => %(timeout_s)s),
    is_prefetched = is_prefetched IS TRUE
        AND heard_until > now() + make_interval(secs => %(timeout_s)s - 1)
WHERE id = ANY (ARRAY(
    SELECT id FROM concord_task
    WHERE id = ANY (ARRAY(SELECT value FROM jsonb_each_text(%(receipts)s::jsonb)))
        AND status = 'RUNNING' AND %(receipts)s::jsonb ? receipt
    FOR NO KEY UPDATE SKIP LOCKED))"""
_SAVE_VALUE: Final = """
UPDATE concord_task SET value = nullif(%s::jsonb, 'null')
WHERE id = %s AND receipt = %s AND status = 'RUNNING' RETURNING 1"""
# Skip locked rows, because all workers prune concurrently.
_PRUNE: Final = """
DELETE FROM concord_task WHERE ctid = ANY (ARRAY(
    SELECT ctid FROM concord_task
    WHERE forget_at < %s::timestamptz AND (status = 'RUNNING' AND heard_until > now()) IS NOT TRUE
        AND NOT has_obsolete_message
    ORDER BY forget_at LIMIT %s FOR UPDATE SKIP LOCKED))
RETURNING 1"""


class BatchStart(NamedTuple):
    """When and for which worker a task was marked as running."""

    at: datetime
    worker: str


class BatchSuccess(NamedTuple):
    """The JSON of a task's return value as it is stored, and the time at which it finished."""

    value_json: str
    finished_at: str


def insertion(id_: str, call: TaskCall) -> Companion:
    """Return the call that inserts a new task's row together with its message."""
    # In clear, the row's call is the message's body, which the statement has already.
    stored = converted_call(id_, call, with_current_key) if current_key_id() else None
    row = [id_, stored, _text(enqueued_at(call)), _text(first_prune_at(call))]
    # The row can stand in for the saved result of the publish only while it cannot be pruned.
    outlasts_retries = conf.current().history_ms >= RESULT_TTL_MS
    return Companion(
        "publish",
        "concord_task_insert",
        json.dumps(row),
        append_function="concord_task_enqueue" if outlasts_retries else None,
        body_index=None if stored else 1,
    )


def insert_many(calls: Mapping[str, TaskCall], bodies: Mapping[str, str], *, using: str) -> None:
    """Insert the rows of the new tasks in `bodies`, on Django's connection to any database."""
    if current_key_id() is None and connections[using].vendor == "postgresql":
        text = ",".join(f'"{id_}":{body}' for id_, body in bodies.items())
        first = calls[next(iter(bodies))]
        times = _text(enqueued_at(first)), _text(first_prune_at(first))
        with connections[using].cursor() as cursor:
            cursor.execute(_INSERT_MANY, (*times, f"{{{text}}}"))
        return
    rows = [new_row(id_, converted_call(id_, calls[id_], with_current_key)) for id_ in bodies]
    TaskRow.objects.using(using).bulk_create(rows, ignore_conflicts=True)


def start_with_reserve(*, sender: str, is_last: bool, idle_workers: int | None) -> Companion:
    """Return the call that applies `start` to the reserved tasks of the project `sender`."""
    attempt = _first_attempt(is_last=is_last) | {"sender": json.dumps(sender)}
    attempt["idle_workers"] = idle_workers
    return Companion("reserve", "concord_task_start_reserved", json.dumps(attempt))


def started_by(companion: Companion) -> dict[str, BatchStart]:
    """Return the tasks that a call from `start_with_reserve` has marked as running, by id."""
    return _starts(companion.result, json.loads(companion.argument))


def start(
    receipts: Mapping[str, str],
    *,
    is_last: bool,
    using: str,
    prefetched: Sequence[str] = (),
    keyless: Collection[str] = (),
) -> dict[str, BatchStart]:
    """Mark those tasks as running that have never started. Both mappings have task ids as keys.

    A unique task must be among `keyless`, whose keys the caller has deleted.
    """
    attempt = _first_attempt(is_last=is_last) | {"prefetched": prefetched, "keyless": list(keyless)}
    params = (json.dumps(receipts), json.dumps(attempt))
    ids = results_pool(using).value(_START, params, deadline_ms=DEADLINE_MS)
    return _starts(ids, attempt)


def success_of(row: TaskRow, finished_at: datetime) -> BatchSuccess:
    """Return the argument of `finish_with_settle` for a task that has returned `row.value`."""
    value = "null" if row.value is None else json.dumps(converted(row, "value", with_current_key))
    return BatchSuccess(value, _text(finished_at))


def finish_with_settle(
    successes: Mapping[str, BatchSuccess],
    releases: Mapping[str, str],
    free_runs: Mapping[str, FreeRun] | None = None,
) -> Companion:
    """Return the call that records successes, and undoes `start` for the receipts in `releases`."""
    prune_at = datetime.now(UTC) + timedelta(milliseconds=conf.current().history_ms)
    others = json.dumps({"releases": releases, "free_runs": free_runs, "prune_at": _text(prune_at)})
    # The values are JSON already, and `json` cannot embed them.
    members = ",".join(
        f'{json.dumps(id_)}:[{value},"{at}"]' for id_, (value, at) in successes.items()
    )
    return Companion("settle", "concord_task_finish", f'{{"successes":{{{members}}},{others[1:]}')


def succeed(successes: Mapping[str, BatchSuccess], *, using: str) -> dict[str, bool]:
    """Record successes before their acks. Return for each task whether this was its first."""
    outcomes = finish_with_settle(successes, {}).argument
    ids = results_pool(using).value(_SUCCEED, [outcomes], deadline_ms=DEADLINE_MS)
    first = set(json.loads(ids or "[]"))
    return {id_: id_ in first for id_ in successes}


def finish_separately(call: Companion, *, using: str) -> None:
    """Run a call from `finish_with_settle` by itself, because the queue is in another store."""
    results_pool(using).rows(
        f"SELECT {call.function}(%s)", [call.argument], deadline_ms=DEADLINE_MS
    )


def save_value(row: TaskRow, *, using: str) -> bool:
    """Commit a running task's value through the pool. Return False if it is superseded."""
    params = (json.dumps(converted(row, "value", with_current_key)), row.pk, row.receipt)
    return bool(results_pool(using).rows(_SAVE_VALUE, params, deadline_ms=DEADLINE_MS))


def renew_heartbeats(receipts: Mapping[str, str], *, using: str) -> None:
    """Like `results.renew_heartbeats`, on a connection of the pool."""
    params = {"receipts": json.dumps(receipts), "timeout_s": HEARTBEAT_TIMEOUT.total_seconds()}
    results_pool(using).rows(_RENEW_HEARTBEATS, params, deadline_ms=DEADLINE_MS, urgent=True)


def prune(*, using: str, at_most: int) -> int:
    """Like `results.prune`, on a connection of the pool."""
    params = (_text(datetime.now(UTC)), at_most)
    return len(results_pool(using).rows(_PRUNE, params, deadline_ms=DEADLINE_MS))


def _first_attempt(*, is_last: bool) -> dict[str, Any]:
    return {
        "worker": identity(),
        "is_last": is_last,
        "at": _text(datetime.now(UTC)),
        "timeout_s": HEARTBEAT_TIMEOUT.total_seconds(),
    }


def _starts(ids: str | None, attempt: Mapping[str, Any]) -> dict[str, BatchStart]:
    at = for_orm(datetime.fromisoformat(attempt["at"]))
    return dict.fromkeys((ids or "").split(), BatchStart(at, attempt["worker"]))


def _text(at: datetime) -> str:
    return at.astimezone(UTC).isoformat()  # Django makes TIME_ZONE the zone of naive times


@conf.cached
def results_pool(using: str) -> PostgreSQLPool:
    """Return the access to Concord's own connections to a database of results."""
    return PostgreSQLPool(using, store=using, rarely_blocks=True)
