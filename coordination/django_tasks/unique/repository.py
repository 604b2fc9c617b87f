"""Reads and writes the keys and holds of unique tasks, outside the caller's transaction.

SQLite has one writer, and a `TestCase` never commits, so there the statements join the transaction.
"""

from collections.abc import Sequence
from contextlib import nullcontext
from typing import Any, Final

from django.db import connections

from coordination import conf
from coordination.connections.django_db import testcase
from coordination.connections.django_db.atomic_blocks import outside_transaction
from coordination.connections.django_db.database import in_transaction, load_json
from coordination.connections.django_db.deadlines import statement_deadline
from coordination.connections.postgresql.pool import PostgreSQLPool
from coordination.django_tasks.core.unique_rules import JoinWindow
from coordination.django_tasks.message_body import TaskCall
from coordination.runtime import clock

DEADLINE_MS: Final = 2_000
CANDIDATES_MAX: Final = 10
BATCH: Final = 500

_IS_UNSTARTED: Final = """
t.status = 'READY' AND t.started_at IS NULL AND t.retries = 0 AND t.stop_request IS NULL"""
_CANDIDATES: Final = f"""
SELECT k.task_id, (SELECT t.call FROM concord_task t WHERE t.id = k.task_id AND {_IS_UNSTARTED})
FROM concord_task_key k
WHERE k.digest = %s AND k.due_ms BETWEEN %s AND %s AND k.priority >= %s
ORDER BY k.expires_ms DESC LIMIT {CANDIDATES_MAX}"""
_UNSTARTED: Final = f"SELECT 1 FROM concord_task t WHERE t.id = %s AND {_IS_UNSTARTED}"
_JOINABLE: Final = f"{_UNSTARTED} AND EXISTS (SELECT 1 FROM concord_task_key WHERE task_id = %s)"
_HOLD_VALUES: Final = "concord_task_hold (id, task_id, expires_ms) VALUES (%s, %s, {now} + %s)"
_POSTGRESQL_NOW_MS: Final = "(extract(epoch FROM now()) * 1000)::bigint"


class UniqueRepository:
    """The keys and holds in one database of results. Its methods raise `DATABASE_ERRORS`."""

    def __init__(self, using: str) -> None:
        self.using = using
        self._vendor = connections[using].vendor

    def joins_transaction(self) -> bool:
        """Return whether the statements are part of a transaction that this thread has open."""
        if self._vendor == "sqlite":
            return in_transaction(self.using)
        return testcase.is_open(self.using)

    def waiting_tasks(self, digest: str, window: JoinWindow) -> dict[str, TaskCall]:
        """Return the stored calls of unstarted tasks with this key by id, newest first."""
        if self._vendor == "sqlite" and self.joins_transaction():
            # SQLite waits for the write lock only in a transaction that has not read yet.
            self.delete_keys([""])
        rows = self._run(_CANDIDATES, digest, *window)
        self.delete_keys([id_ for id_, call in rows if call is None])
        return {id_: load_json(call) for id_, call in rows if call is not None}

    def is_unstarted(self, task_id: str) -> bool:
        """Return whether a task waits for its first start."""
        return bool(self._run(_UNSTARTED, task_id))

    def is_joinable(self, task_id: str) -> bool:
        """Return whether a task waits for its first start, and still has its key."""
        return bool(self._run(_JOINABLE, task_id, task_id))

    def delete_keys(self, task_ids: Sequence[str]) -> None:
        """Keep further callers from joining these tasks."""
        self._run_for_each("DELETE FROM concord_task_key WHERE task_id", task_ids)

    def add_hold(self, hold_id: str, task_id: str, *, ttl_ms: int) -> None:
        """Insert a hold, unless one has this id."""
        if self._vendor == "mysql":
            sql = f"INSERT IGNORE INTO {_HOLD_VALUES}"
        else:
            sql = f"INSERT INTO {_HOLD_VALUES} ON CONFLICT DO NOTHING"
        self._run(sql, hold_id, task_id, ttl_ms)

    def held_task(self, hold_id: str) -> str | None:
        """Return the id of the task that has this hold, or None if the hold has ended."""
        sql = "SELECT task_id FROM concord_task_hold WHERE id = %s AND expires_ms > {now}"
        rows = self._run(sql, hold_id)
        return rows[0][0] if rows else None

    def is_held(self, task_id: str) -> bool:
        """Return whether a task has a hold that has not expired."""
        sql = "SELECT 1 FROM concord_task_hold WHERE task_id = %s AND expires_ms > {now} LIMIT 1"
        return bool(self._run(sql, task_id))

    def renew_holds(self, hold_ids: Sequence[str], *, ttl_ms: int) -> None:
        """Let these holds last for `ttl_ms` from now."""
        sql = "UPDATE concord_task_hold SET expires_ms = {now} + %s WHERE id"
        self._run_for_each(sql, hold_ids, ttl_ms)

    def delete_holds(self, hold_ids: Sequence[str]) -> None:
        """End these holds."""
        self._run_for_each("DELETE FROM concord_task_hold WHERE id", hold_ids)

    def prune(self) -> bool:
        """Delete a batch of expired keys and holds. Return whether more may be left."""
        # Reading the ids first keeps MySQL from waiting for other transactions' new rows.
        expired = f"WHERE expires_ms < {{now}} LIMIT {BATCH}"
        keys = self._run(f"SELECT task_id FROM concord_task_key {expired}")
        holds = self._run(f"SELECT id FROM concord_task_hold {expired}")
        self.delete_keys([id_ for (id_,) in keys])
        self.delete_holds([id_ for (id_,) in holds])
        return BATCH in (len(keys), len(holds))

    def _run_for_each(self, sql: str, ids: Sequence[str], *params: int) -> None:
        """Run a statement, which ends with a column's name, for the rows with these ids there."""
        for start in range(0, len(ids), BATCH):
            batch = ids[start : start + BATCH]
            self._run(f"{sql} IN ({', '.join(['%s'] * len(batch))})", *params, *batch)

    def _run(self, sql: str, *params: str | int) -> Sequence[Sequence[Any]]:
        is_postgresql = self._vendor == "postgresql"
        sql = sql.format(now=_POSTGRESQL_NOW_MS if is_postgresql else clock.time_ms())
        is_joined = self.joins_transaction()
        if is_postgresql and not is_joined:
            return _pool(self.using).rows(sql, params, deadline_ms=DEADLINE_MS)
        with (
            nullcontext() if is_joined else outside_transaction(self.using),
            statement_deadline(self.using),
            connections[self.using].cursor() as cursor,
        ):
            cursor.execute(sql, params)
            return list(cursor.fetchall()) if cursor.description else []


@conf.cached
def _pool(using: str) -> PostgreSQLPool:
    return PostgreSQLPool(using, store=using, rarely_blocks=True)
