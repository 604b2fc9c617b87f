"""Reads and writes the keys of unique tasks, on Django's connection and in its transaction."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from django.db import connections, transaction

from coordination.connections.database_errors import DATABASE_ERRORS, ErrorKind, classify
from coordination.connections.django_db import database
from coordination.connections.django_db.deadlines import translate_connection_errors
from coordination.connections.django_db.own_atomic import OwnAtomic
from coordination.connections.statements import Row, Statement
from coordination.django_tasks import results
from coordination.django_tasks.core.unique_rules import CLOSED, JoinMethod, MessagePlace
from coordination.django_tasks.message_body import UNIQUE, TaskCall
from coordination.django_tasks.unique.keys import urgency_of, window_of
from coordination.queues.api import Queue
from coordination.queues.stores.sql_store import SqlQueues, is_in_flight_sql
from coordination.runtime import clock

DEADLINE_MS: Final = 2_000
CANDIDATES_MAX: Final = 10
BATCH: Final = 500

_IS_UNSTARTED: Final = """
t.status = 'READY' AND t.started_at IS NULL AND t.retries = 0 AND t.stop_request IS NULL"""
# Subqueries use the indexes even if the statistics describe empty tables, which a join would not.
_CANDIDATES: Final = f"""
SELECT k.task_id,
    (SELECT 1 FROM concord_task t WHERE t.id = k.task_id),
    (SELECT t.call FROM concord_task t WHERE t.id = k.task_id AND {_IS_UNSTARTED}),
    (SELECT 1 FROM concord_outbox o WHERE o.op = k.task_id AND o.number = 0),
    {{is_in_flight}}, {{level}}
FROM concord_task_key k
WHERE k.digest = %(digest)s AND k.due_ms BETWEEN %(due_ms_min)s AND %(due_ms_max)s
    AND k.priority >= %(priority_min)s AND {{level}} <> 'serializable'
ORDER BY k.expires_ms DESC LIMIT {CANDIDATES_MAX}"""
"""At SERIALIZABLE this reads no row, because the reads alone would make transactions fail."""
_IS_IN_FLIGHT: Final = is_in_flight_sql(queue="%(queue)s", message="k.task_id")
_LEVEL: Final = "current_setting('transaction_isolation')"
_LOCK: Final = f"""
SELECT 1 FROM concord_task_key k WHERE k.task_id = %(id)s AND k.due_ms <> {CLOSED}
    AND (SELECT {{is_current}} FROM concord_task t WHERE t.id = %(id)s AND {_IS_UNSTARTED})
FOR KEY SHARE SKIP LOCKED"""
_IS_UNTOUCHED: Final = "t.xmax = 0"
"""False in any snapshot, once a transaction has updated or locked this version of the row."""
_CLOSE: Final = f"""
WITH closed AS (
    UPDATE concord_task_key SET due_ms = {CLOSED} WHERE task_id = %(id)s AND due_ms <> {CLOSED}
    RETURNING 1)
SELECT 1 FROM concord_task WHERE id = %(id)s AND EXISTS (SELECT FROM closed)
FOR KEY SHARE SKIP LOCKED"""
"""The lock on the task's row shows the change to older snapshots, through `_IS_UNTOUCHED`."""
_EXISTS: Final = "SELECT 1 FROM concord_task_key WHERE task_id = %(id)s"
_MAKE_DUE: Final = """
UPDATE concord_task_key SET due_ms = %(now_ms)s WHERE task_id = %(id)s AND due_ms > %(now_ms)s"""
_VALUES: Final = """
concord_task_key (task_id, digest, due_ms, priority, expires_ms) VALUES (%s, %s, %s, %s, %s)"""
_EXPIRED: Final = f"SELECT task_id FROM concord_task_key WHERE expires_ms < %s LIMIT {BATCH}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Candidate:
    """A key that a caller has found, and what the database says about its task."""

    id: str
    has_row: bool
    """False while the task's caller is still enqueuing it."""
    call: TaskCall | None
    """The stored call, if the task waits for its first start."""
    place: MessagePlace | None
    """None if only the queue's own server knows."""
    is_from_snapshot: bool
    """Whether the caller's transaction does not see later commits."""


class KeyRepository:
    """The keys in one database of results. Its methods raise `DATABASE_ERRORS`."""

    def __init__(self, using: str) -> None:
        self._using = using
        self._vendor = connections[using].vendor

    def candidates(self, call: TaskCall, queue: Queue, method: JoinMethod) -> list[Candidate]:
        """Return the open keys of the tasks that may stand in for a call, newest first."""
        has_messages = isinstance(queue.store, SqlQueues)
        sql = _CANDIDATES.format(
            is_in_flight=_IS_IN_FLIGHT if has_messages else "NULL",
            level=_LEVEL if method is JoinMethod.ROW_LOCK else "''",
        )
        params = {"digest": call[UNIQUE], "queue": queue.name, **window_of(call)._asdict()}
        statements = [Statement(sql, params)]
        if self._vendor == "sqlite" and database.in_transaction(self._using):
            # This takes the write lock. SQLite waits for that only before a transaction has read.
            statements.insert(0, self._deletion([""]))
        return [_candidate(row, has_messages=has_messages) for row in self._run(*statements)]

    def lock(self, candidate: Candidate) -> bool:
        """Keep a task from starting during this transaction. Return False if it is too late."""
        params = {"id": candidate.id}
        if not candidate.is_from_snapshot:
            return bool(self._run(Statement(_LOCK.format(is_current="true"), params)))
        try:
            with OwnAtomic(self._using):
                return bool(self._run(Statement(_LOCK.format(is_current=_IS_UNTOUCHED), params)))
        except DATABASE_ERRORS as error:
            if classify(error) is not ErrorKind.CONFLICT:
                raise
            return False  # the key was deleted after the snapshot

    def insert(self, task_id: str, call: TaskCall) -> None:
        """Give a task its key, unless it has one."""
        if self._vendor == "mysql":
            sql = f"INSERT IGNORE INTO {_VALUES}"
        else:
            sql = f"INSERT INTO {_VALUES} ON CONFLICT DO NOTHING"
        self._run(Statement(sql, key_columns(task_id, call)))

    def make_due(self, task_id: str, now_ms: int) -> None:
        """Let a task stand in for callers that ask for one now, and no longer for later ones."""
        self._run(Statement(_MAKE_DUE, {"id": task_id, "now_ms": now_ms}))

    def delete(self, task_ids: Sequence[str]) -> None:
        """Delete the keys of these tasks, except those that callers have locked."""
        for start in range(0, len(task_ids), BATCH):
            self._run(self._deletion(task_ids[start : start + BATCH]))

    def delete_or_close(self, task_id: str) -> bool:
        """Keep further callers from joining a task. Return whether its key is gone."""
        if self._vendor != "postgresql":
            self.delete([task_id])
            return True
        params = {"id": task_id}
        deletion = self._deletion([task_id])
        return not self._run(deletion, Statement(_CLOSE, params), Statement(_EXISTS, params))

    def prune(self) -> bool:
        """Delete a batch of expired keys. Return whether more may be left."""
        # Reading the ids first keeps MySQL from waiting for other transactions' new rows.
        expired = self._run(Statement(_EXPIRED, [clock.time_ms()]))
        self.delete([id_ for (id_,) in expired])
        return len(expired) == BATCH

    def _deletion(self, task_ids: Sequence[str]) -> Statement:
        keys = f"concord_task_key WHERE task_id IN ({', '.join(['%s'] * len(task_ids))})"
        if self._vendor == "postgresql":
            unlocked = f"SELECT task_id FROM {keys} FOR UPDATE SKIP LOCKED"
            keys = f"concord_task_key WHERE task_id = ANY (ARRAY({unlocked}))"
        return Statement(f"DELETE FROM {keys}", task_ids)

    def _run(self, *statements: Statement) -> list[Row]:
        """Run the statements, and return the rows of the last."""
        using = self._using
        if self._vendor == "postgresql" and not database.in_transaction(using):
            # This takes one round trip, at READ COMMITTED whatever the server's default is.
            return database.run(using, *statements, deadline_ms=DEADLINE_MS)[-1].rows
        with (
            translate_connection_errors(using),
            transaction.mark_for_rollback_on_error(using),
            connections[using].cursor() as cursor,
        ):
            for statement in statements:
                cursor.execute(statement.sql, statement.params)
            return list(cursor.fetchall()) if cursor.description else []


def key_columns(task_id: str, call: TaskCall) -> tuple[str | int, ...]:
    """Return a task's row of `concord_task_key`."""
    expires_ms = round(results.first_prune_at(call).timestamp() * 1000)
    return task_id, call[UNIQUE], *urgency_of(call), expires_ms


def _candidate(row: Row, *, has_messages: bool) -> Candidate:
    id_, has_row, call, is_in_outbox, is_in_flight, level = row
    place: MessagePlace | None
    if is_in_flight:
        place = MessagePlace.MAYBE_RESERVED
    elif is_in_flight is not None or is_in_outbox:
        place = MessagePlace.WAITING
    else:
        place = MessagePlace.MAYBE_GONE if has_messages else None
    return Candidate(
        id=id_,
        has_row=bool(has_row),
        call=database.load_json(call),
        place=place,
        is_from_snapshot=level == "repeatable read",
    )
