"""The SQLite queue store, for a single host without a server.

The queues live in the project's own database file and use Django's connection. Outside `atomic()`,
each call is its own transaction. Inside `atomic()`, no other connection can write, so publishing,
acking and nacking join the caller's transaction. Reserving is rejected there, because a rollback
would undo the counting of the delivery attempt.

Idle polls and inspections do not take the write lock. By default, SQLite fails a transaction of
the project at once if that has read and then meets another writer.
"""

import json
import sqlite3
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from pathlib import Path
from random import random
from typing import Any

from django.db import connections, transaction

from coordination import conf, registry
from coordination.connections.django_db import testcase
from coordination.connections.django_db.row_waits import Subject
from coordination.connections.sqlite.django_file import DjangoFile
from coordination.connections.sqlite.sidecar import DEADLINE_MS
from coordination.exceptions import NotSupportedByStore
from coordination.kernel.settings.values import StoreSettings
from coordination.queues.core.message_counts import QueueCounts
from coordination.queues.core.types import (
    RESULT_TTL_MS,
    Declaration,
    MessageKey,
    OutgoingMessage,
    QueueStats,
    ReserveResult,
    Settlement,
)
from coordination.queues.stores import sql_codec
from coordination.queues.stores.companions import Companion
from coordination.queues.stores.option_resolution import resolve
from coordination.queues.stores.sql_store import MAKE_DUE, MessageTransfer, SqlQueues
from coordination.queues.stores.sqlite import bulk_operations, operations
from coordination.queues.stores.sqlite.transaction import QueueTransaction
from coordination.queues.stores.sqlite.waiters import SqliteQueueWaiters
from coordination.runtime import clock
from coordination.runtime.wakeup import Wakeup

POLL_WITHOUT_PIPE_MS = 250
"""The polling interval when the notification pipe cannot be created."""
BACKLOG_PAUSE_S = 0.01
"""The pause between two steps through a backlog of expired messages.

SQLite does not queue its writers, so steps without a pause would lock out other processes.
"""
EVENT_LOG_LENGTH = 100_000
CLEANUP_SHARE = 0.01
"""The fraction of queue calls that also delete expired rows."""

# Start with a write, which waits for the write lock. If the transaction read first, SQLite would
# fail its first write at once instead of waiting.
TAKE_WRITE_LOCK = "UPDATE concord_queue SET name = name WHERE name = ?"
FIND_QUEUE = "SELECT id, declaration FROM concord_queue WHERE name = ?"
STATS = sql_codec.stats_sql(name=":name", dead_letter=":dead_letter", now=":now")
_RUNNING_COUNTS = "concord_queue_depth JOIN concord_queue ON id = queue_id WHERE name = :name"
COUNT_ROWS = sql_codec.count_sql(name=":name", now="NULL", running_counts=_RUNNING_COUNTS)
ESTIMATE = sql_codec.estimate_sql(name=":name", now="NULL", running_counts=_RUNNING_COUNTS)
UNCOUNTED_QUEUES = """
SELECT q.name FROM concord_queue q LEFT JOIN concord_queue_depth d ON d.queue_id = q.id
WHERE coalesce(d.ready + d.delayed + d.grouped + d.in_flight, 0) <= 0 AND EXISTS (
    SELECT 1 FROM concord_queue_message m WHERE m.queue_id = q.id AND m.stage BETWEEN 0 AND 4)"""
RECOUNT = f"""
REPLACE INTO concord_queue_depth (queue_id, ready, delayed, grouped, in_flight)
SELECT q.id, {sql_codec.STAGE_COUNTS}
FROM concord_queue q LEFT JOIN concord_queue_message m ON m.queue_id = q.id
WHERE q.name = $1 GROUP BY q.id"""  # noqa: S608
DELETE_EXPIRED = (
    "DELETE FROM concord_queue_answer WHERE until_us <= ?",
    "DELETE FROM concord_queue_dedup WHERE until_us <= ?",
)
TRIM_EVENTS = """
DELETE FROM concord_queue_event WHERE id <= (SELECT max(id) FROM concord_queue_event) - ?
"""


class SqliteQueues(SqlQueues):
    """The queues of one SQLite store. `QueueStore` documents the operations."""

    in_json_array = "IN (SELECT value FROM json_each({}))"

    def __init__(self, settings: StoreSettings, *, node: str) -> None:
        super().__init__(settings, default_deadline_ms=DEADLINE_MS)
        self._settings = settings
        self._node = node
        self._file = DjangoFile(settings.using, store=self.alias)
        self._waiters = SqliteQueueWaiters(self._pipe_prefix)

    def _pipe_prefix(self) -> Path:
        sidecar = registry.sidecar_path(self._settings)
        return sidecar.with_name(f"{sidecar.name}-queues")

    def save_declaration(
        self, queue: Declaration, *, replace: bool = False, deadline_ms: int | None = None
    ) -> Declaration:
        if replace:
            with self._transaction(queue, deadline_ms=deadline_ms) as tx:
                return operations.replace_declaration(tx, queue)
        with self._reading_queue(queue, deadline_ms) as tx:
            return resolve(self.alias, queue.name, operations.read_declaration(tx))

    def _publish(
        self,
        queue: Declaration,
        batch: Sequence[OutgoingMessage],
        op: str,
        result_ttl_ms: int,
        suffix: str,
        deadline_ms: int | None,
        companion: Companion | None = None,
    ) -> str:
        window_ms = conf.current().queues.dedup_window_ms
        with self._transaction(queue, op, deadline_ms) as tx:
            return operations.publish(
                tx, queue, batch, result_ttl_ms=result_ttl_ms, suffix=suffix, window_ms=window_ms
            )

    def reserve(
        self,
        queue: Declaration,
        *,
        op: str,
        count: int,
        waiter_ttl_ms: int = 0,
        result_ttl_ms: int,
        deadline_ms: int | None = None,
    ) -> ReserveResult:
        if self._file.joined and not testcase.is_innermost(self._settings.using):
            raise NotSupportedByStore(
                f"Store {self.alias!r} cannot reserve messages inside atomic() on "
                f"{self._settings.using!r}, because a rollback would undo the counted attempt "
                "to deliver them, and a failing message could be retried forever. "
                "Reserve them before entering the block.",
                name=queue.name,
                store=self.alias,
            )
        deadline_ms = deadline_ms or self.deadline_ms
        started = clock.monotonic()
        with self._file.reading(deadline_ms) as db:
            idle_ms = operations.idle_ms(db, queue.name, op=op, now_us=clock.time_ns() // 1_000)
        if idle_ms:
            result = ReserveResult([], idle_ms)
        else:
            with self._transaction(queue, op, _left_ms(deadline_ms, started)) as tx:
                result = operations.reserve(tx, queue, count=count, result_ttl_ms=result_ttl_ms)
        if not result.messages and not result.poll_after_ms:
            time.sleep(BACKLOG_PAUSE_S)
        if self._waiters.must_poll:
            return ReserveResult(result.messages, min(result.poll_after_ms, POLL_WITHOUT_PIPE_MS))
        return result

    def recover_reserve(
        self, queue: Declaration, *, op: str, deadline_ms: int | None = None
    ) -> bool:
        with self._transaction(queue, op, deadline_ms) as tx:
            return operations.recover_reserve(tx)

    def cancel_wait(self, queue: Declaration, *, op: str) -> None:
        """Do nothing: every waiter is notified, so none has to pass a notification on."""

    def settle(
        self,
        queue: Declaration,
        batch: Sequence[Settlement],
        *,
        op: str,
        result_ttl_ms: int,
        deadline_ms: int | None = None,
    ) -> list[bool]:
        with self._transaction(queue, op, deadline_ms) as tx:
            result = operations.settle(tx, queue, batch, result_ttl_ms=result_ttl_ms)
        return [digit == "1" for digit in result]

    def extend(
        self,
        queue: Declaration,
        receipts: Sequence[str],
        *,
        lease_ms: int,
        deadline_ms: int | None = None,
    ) -> list[bool]:
        with self._transaction(queue, "", deadline_ms) as tx:
            return operations.extend(tx, receipts, lease_ms=lease_ms)

    def wakeup(self, queue: Declaration, op: str) -> AbstractContextManager[Wakeup]:
        return self._waiters.waiting_for(queue.name)

    def last_seq(self, queue: Declaration) -> int:
        with self._reading_queue(queue) as tx:
            return int(tx.db.execute(bulk_operations.LAST_SEQ, (tx.id,)).fetchone()[0])

    def _bulk_step(
        self,
        transfer: MessageTransfer,
        limit: int,
        cursor: str | None,
        only: Sequence[MessageKey] = (),
    ) -> str:
        return self._transfer(
            transfer, partial(bulk_operations.run_step, limit=limit, cursor=cursor, only=only)
        )

    def _pick(self, transfer: MessageTransfer, message: str) -> str:
        return self._transfer(transfer, partial(bulk_operations.pick, message=message))

    def _transfer(self, transfer: MessageTransfer, operation: Callable[..., str]) -> str:
        source, to, op, dead_letters_of, metadata, deadline_ms = transfer
        with self._transaction(source, op, deadline_ms) as tx:
            return operation(
                tx,
                metadata=metadata,
                result_ttl_ms=RESULT_TTL_MS,
                dead_letters_of=dead_letters_of,
                to=None if to is None else tx.for_queue(self._queue_id(tx.db, to), to.name),
                max_length=None if to is None else to.max_length,
            )

    def make_due(self, queue: Declaration, ids: Sequence[str]) -> set[str]:
        sql = MAKE_DUE.format(now="$3", is_listed=self.in_json_array.format("$2"))
        with self._transaction(queue) as tx:
            params = _numbered(queue.name, json.dumps(list(ids)), tx.now_us)
            due = {id_ for (id_,) in tx.db.execute(sql, params).fetchall()}
            tx.wake(len(due))
        return due

    def pause(
        self, queue: Declaration, *, publishing: bool, consuming: bool, metadata: Mapping[str, str]
    ) -> None:
        with self._transaction(queue) as tx:
            operations.pause(tx, publishing=publishing, consuming=consuming, metadata=metadata)

    def stats(self, queue: Declaration) -> QueueStats:
        with self._reading_queue(queue) as tx:
            params = {"name": queue.name, "dead_letter": queue.dead_letter, "now": tx.now_us}
            row = tx.db.execute(STATS, params).fetchone()
        return sql_codec.decode_stats(row, queue, store=self.alias)

    def count_rows(self, queue: str) -> QueueCounts:
        """Count a queue's message rows, and read its cumulative totals (published, acked etc.).

        One SQL statement does both, so the figures are consistent.
        """
        return self._read_counts(COUNT_ROWS, queue)

    def estimate_rows(self, queue: str) -> QueueCounts:
        return self._read_counts(ESTIMATE, queue)

    def _read_counts(self, sql: str, queue: str) -> QueueCounts:
        with self.reading() as db:
            _, *figures = db.execute(sql, {"name": queue}).fetchone()
        # Read the clock last: the auditor takes each later event as not included in the count.
        at_us = clock.time_ns() // 1_000
        return sql_codec.decode_counts((at_us, *figures), queue, store=self.alias)

    def find_damaged(self) -> list[str]:
        return [name for (name,) in self._run(UNCOUNTED_QUEUES)]

    def rebuild_counts(self, queue: str) -> None:
        self._write(RECOUNT, queue)

    def _write(self, sql: str, *params: str | int) -> None:
        with self._file.transaction(self.deadline_ms) as db:
            db.execute(sql, _numbered(*params)).fetchall()

    def _run(self, sql: str, *params: str | int) -> list[Any]:
        with self.reading() as db:
            return db.execute(sql, _numbered(*params)).fetchall()

    def _read_queue(self, queue: Declaration, sql: str, *params: str | int) -> list[Any]:
        with self._reading_queue(queue) as tx:
            return tx.db.execute(sql, _numbered(queue.name, *params)).fetchall()

    # Transactions

    def reading(self) -> AbstractContextManager[sqlite3.Connection]:
        """Provide the connection for a single query that spans all queues."""
        return self._file.reading(self.deadline_ms)

    @contextmanager
    def _reading_queue(
        self, queue: Declaration, deadline_ms: int | None = None
    ) -> Iterator[QueueTransaction]:
        """Provide a queue for a single query, and create the queue if it does not exist."""
        deadline_ms = deadline_ms or self.deadline_ms
        started = clock.monotonic()
        # In the caller's transaction a write may follow, so the write lock must come first.
        if not self._file.joined:
            with self._file.reading(deadline_ms) as db:
                if row := db.execute(FIND_QUEUE, (queue.name,)).fetchone():
                    yield QueueTransaction(db, row[0], queue.name, self._node, op="")
                    return
        with self._transaction(queue, deadline_ms=_left_ms(deadline_ms, started)) as tx:
            yield tx

    def queue_transaction(
        self, queue: Declaration, op: str
    ) -> AbstractContextManager[QueueTransaction]:
        """Open a SQLite transaction on one queue.

        `SqliteQueueHolds` uses it to reserve queue capacity for distributed transactions.
        """
        return self._transaction(queue, op)

    @contextmanager
    def _transaction(
        self, queue: Declaration, op: str = "", deadline_ms: int | None = None
    ) -> Iterator[QueueTransaction]:
        joined = self._file.joined
        subject = Subject("Queue", queue.name)
        with self._file.transaction(deadline_ms or self.deadline_ms, subject) as db:
            if joined:
                db.execute(TAKE_WRITE_LOCK, (queue.name,))
            id_ = self._queue_id(db, queue)
            tx = QueueTransaction(db, id_, queue.name, self._node, op)
            yield tx
            if random() < CLEANUP_SHARE:  # noqa: S311
                for statement in DELETE_EXPIRED:
                    db.execute(statement, (tx.now_us,))
                db.execute(TRIM_EVENTS, (EVENT_LOG_LENGTH,))
        # Notify after the commit, because a notified waiter reads immediately.
        if connections[self._settings.using].in_atomic_block:
            # Not a partial: Django logs the `__qualname__` of a hook that raises.
            transaction.on_commit(
                lambda: self._waiters.wake(tx.to_notify), using=self._settings.using, robust=True
            )
        elif not joined:
            self._waiters.wake(tx.to_notify)

    def _queue_id(self, db: Any, queue: Declaration) -> int:
        """Return the id of a queue's row, creating the row from `queue` if it does not exist."""
        row = db.execute(FIND_QUEUE, (queue.name,)).fetchone()
        if row is None:
            return operations.create_queue(db, queue, node=self._node)
        return int(row[0])


def _left_ms(deadline_ms: int, started: float) -> int:
    return max(1, deadline_ms - round((clock.monotonic() - started) * 1_000))


def _numbered(*params: str | int) -> dict[str, str | int]:
    """Return the values of $1, $2 and so on, which SQLite treats as named parameters."""
    return {str(number): value for number, value in enumerate(params, 1)}
