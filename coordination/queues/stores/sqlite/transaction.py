"""Row-level access to one queue within one SQLite transaction.

SQLite allows one writer at a time, so these transactions never overlap. Leases and delays use this
host's clock, in microseconds. `stores/tables.py` defines the columns and the message states
(`MessageStage`).
"""

import json
import sqlite3
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any

from coordination.queues.stores.expired_leases import log_dead_letters
from coordination.queues.stores.result_codes import LEASE_EXPIRED_ERROR, encode_error
from coordination.queues.stores.sql_codec import TOTAL_COLUMNS
from coordination.queues.stores.tables import MessageStage
from coordination.runtime import clock

CLEANUP_BATCH_SIZE = 1_000
"""The maximum number of expired leases, due messages or expired messages handled per query."""
CLEANUP_ROUNDS_MAX = 20
"""The maximum number of batches of expired messages that one call deletes to make room."""
COLUMNS = (
    "queue_id",
    "stage",
    "sort",
    "seq",
    "message",
    "body",
    "headers",
    "priority",
    "grp",
    "published_us",
    "due_us",
    "expires_us",
    "attempts",
    "taken_by",
    "suspect",
    "source",
    "error",
)
INSERT = (
    f"INSERT INTO concord_queue_message ({', '.join(COLUMNS)}) "  # noqa: S608
    f"VALUES ({', '.join('?' * len(COLUMNS))})"
)
SELECT = f"SELECT {', '.join(COLUMNS)} FROM concord_queue_message WHERE "  # noqa: S608
IN_GROUP = "queue_id + 0 = ? AND grp = ? AND NOT (grp = '') AND stage IN "

Row = dict[str, Any]


def arrival_seq(row: Row) -> int:
    """Return the `seq` with which a message arrived in its queue, as `tables.ARRIVAL_SEQ` does."""
    return int(-row["due_us"] if row["due_us"] < 0 else row["seq"])


@dataclass(slots=True)
class QueueTransaction:
    """Reads and writes the rows of one queue within the SQLite transaction of one store call."""

    db: sqlite3.Connection
    id: int
    name: str
    node: str
    op: str
    now_us: int = field(default_factory=lambda: clock.time_ns() // 1_000)
    to_notify: set[str] = field(default_factory=set)
    """The names of the queues whose waiters are notified after the commit."""

    def for_queue(self, id_: int, name: str) -> QueueTransaction:
        """Return a `QueueTransaction` for another queue that shares this SQLite transaction."""
        return QueueTransaction(self.db, id_, name, self.node, self.op, self.now_us, self.to_notify)

    # Events, totals, saved results and waiters

    def emit(self, kind: str, ids: Sequence[str] | None, **data: Any) -> None:
        """Insert a queue event of type `kind` for the messages `ids`.

        Pass None for an event about the queue itself. With an empty list, nothing is inserted.
        """
        if ids is not None:
            if not ids:
                return
            data["ids"] = list(ids)
        encoded = json.dumps({"op": self.op, **data})
        self.db.execute(
            "INSERT INTO concord_queue_event (kind, name, at_us, node, data) "
            "VALUES (?, ?, ?, ?, ?)",
            (kind, self.name, self.now_us, self.node, encoded),
        )

    def add_to_total(self, column: str, number: int) -> None:
        """Add `number` to the queue's running total in `column`, such as "published" or "acked"."""
        if column not in TOTAL_COLUMNS:  # it becomes part of the SQL
            raise ValueError(f"{column!r} is not a column of the queue totals")
        if number:
            self.db.execute(
                f"UPDATE concord_queue_tally SET {column} = {column} + ? WHERE queue_id = ?",  # noqa: S608
                (number, self.id),
            )

    def saved_result(self) -> str | None:
        """Return the result that an earlier call with the same op id saved, or None."""
        row = self.db.execute(
            "SELECT said FROM concord_queue_answer WHERE queue_id = ? AND op = ? AND until_us > ?",
            (self.id, self.op, self.now_us),
        ).fetchone()
        return None if row is None else str(row[0])

    def save_result(self, result: str, result_ttl_ms: int) -> str:
        """Save this call's `result` for retries with the same op id, and return it unchanged."""
        until_us = self.now_us + result_ttl_ms * 1_000
        self.db.execute(
            "INSERT OR REPLACE INTO concord_queue_answer VALUES (?, ?, ?, ?)",
            (self.id, self.op, result, until_us),
        )
        return result

    def wake(self, count: int) -> None:
        """Notify the waiting consumers after the commit, unless `count` of new messages is 0."""
        if count > 0:
            self.to_notify.add(self.name)

    # Messages

    def rows(self, where: str, *values: Any) -> list[Row]:
        """Return the message rows that match the SQL condition `where`.

        The caller must include this queue's id in the condition, because no filter is added here.
        """
        cursor = self.db.execute(SELECT + where, values)
        return [dict(zip(COLUMNS, row, strict=True)) for row in cursor]

    def length(self) -> int:
        """Return the queue length that counts towards `max_length`.

        This is the stored messages plus those that prepared transactions will publish on commit.
        """
        ((number, reserved),) = self.db.execute(
            "SELECT coalesce(sum(ready + delayed + grouped + in_flight), 0), "
            "(SELECT coalesce(sum(messages), 0) FROM concord_queue_hold WHERE queue_id = ?1) "
            "FROM concord_queue_depth WHERE queue_id = ?1",
            (self.id,),
        )
        return int(number) + int(reserved)

    def make_room(self, number: int, max_length: int) -> int:
        """Try to make room for `number` new messages by deleting expired ones.

        Return the queue's free capacity afterwards, which may still be less than `number`.
        """
        for _ in range(CLEANUP_ROUNDS_MAX):
            if self.length() + number <= max_length or not self.expire():
                break
        return max_length - self.length()

    def allocate_seqs(self, count: int) -> range:
        """Allocate the queue's next `count` sequence numbers."""
        ((last,),) = self.db.execute(
            "UPDATE concord_queue SET last_seq = last_seq + ? WHERE id = ? RETURNING last_seq",
            (count, self.id),
        )
        return range(last - count + 1, last + 1)

    def enqueue(self, rows: Sequence[Row]) -> None:
        """Append messages to the queue.

        Messages with the same `group` are delivered one at a time, so a message is blocked while an
        earlier one of its group is ready, delayed or in flight.
        """
        for given, seq in zip(rows, self.allocate_seqs(len(rows)), strict=True):
            row: Row = given | {"queue_id": self.id, "seq": seq}
            if row["grp"] and self.head_of_group(row["grp"]):
                row |= {"stage": MessageStage.WAITING_FOR_GROUP, "sort": 0}
            else:
                row.update(self._ready_or_delayed(row, row["due_us"]))
            self.db.execute(INSERT, [row[column] for column in COLUMNS])

    def _ready_or_delayed(self, row: Row, due_us: int) -> Row:
        """Return the column values that make a message ready, or delayed if `due_us` is in the
        future.
        """
        if due_us > self.now_us:
            return {"stage": MessageStage.DELAYED, "sort": due_us}
        return {"stage": MessageStage.READY, "sort": 9 - row["priority"]}

    def update(self, row: Row, **changed: Any) -> None:
        """Update the `changed` columns of a message row."""
        new = row | changed
        sets = ", ".join(f"{column} = ?" for column in changed)
        self.db.execute(
            f"UPDATE concord_queue_message SET {sets} "  # noqa: S608
            "WHERE queue_id = ? AND stage = ? AND sort = ? AND seq = ?",
            [*(new[column] for column in changed), *self._key(row)],
        )

    def requeue(self, row: Row, *, due_us: int = 0, **changed: Any) -> None:
        """Make an in-flight message ready again, or delayed until `due_us`."""
        self.update(
            row, **self._ready_or_delayed(row, due_us), taken_by="", suspect=False, **changed
        )

    def release(self, row: Row, *, due_us: int) -> None:
        """Restore an unprocessed message to its state before it was reserved, from `due_us` on."""
        state = (
            {"stage": MessageStage.READY, "sort": -1}
            if row["suspect"] and due_us <= self.now_us
            else self._ready_or_delayed(row, due_us)
        )
        self.update(row, **state, taken_by="", attempts=row["attempts"] - 1)

    def delete(self, rows: Iterable[Row]) -> int:
        """Delete messages, and return how many other messages this unblocks.

        Messages with the same `group` are delivered one at a time, so deleting one can unblock the
        next.
        """
        groups = set()
        for row in rows:
            self.db.execute(
                "DELETE FROM concord_queue_message "
                "WHERE queue_id = ? AND stage = ? AND sort = ? AND seq = ?",
                self._key(row),
            )
            groups.add(row["grp"])
        return sum(self._advance_group(group) for group in groups if group)

    def _key(self, row: Row) -> tuple[int, int, int, int]:
        return row["queue_id"], row["stage"], row["sort"], row["seq"]

    def head_of_group(self, group: str) -> Row | None:
        """Return the message that the rest of a group waits for, if there is one."""
        stages = (MessageStage.READY, MessageStage.DELAYED, MessageStage.IN_FLIGHT)
        rows = self.rows(f"{IN_GROUP}(?, ?, ?) LIMIT 1", self.id, group, *stages)
        return rows[0] if rows else None

    def _advance_group(self, group: str) -> int:
        if self.head_of_group(group):
            return 0
        waiting = self.rows(
            f"{IN_GROUP}(?) ORDER BY seq LIMIT 1", self.id, group, MessageStage.WAITING_FOR_GROUP
        )
        for row in waiting:
            self.update(row, **self._ready_or_delayed(row, row["due_us"]))
        return len(waiting)

    def dead_letter(
        self, rows: Sequence[Row], dead_letters: QueueTransaction, error: str, **data: Any
    ) -> int:
        """Move messages to the dead-letter queue, and return how many others this unblocks.

        Messages with the same `group` are delivered one at a time, so removing one can unblock the
        next.
        """
        if not rows:
            return 0
        ids = [row["message"] for row in rows]
        freed = self.delete(rows)
        dead_letters.enqueue(
            [
                row
                | {"attempts": 0, "taken_by": "", "suspect": False, "due_us": 0, "expires_us": 0}
                | {"source": self.name, "error": error}
                for row in rows
            ]
        )
        self.add_to_total("dead", len(rows))
        dead_letters.add_to_total("moved_in", len(rows))
        self.emit("message.died", ids, error=error, to=dead_letters.name, **data)
        dead_letters.emit("message.buried", ids, source=self.name)
        dead_letters.wake(len(ids))
        return freed

    # Time-based changes

    def apply_timeouts(self, *, max_attempts: int, dead_letters: QueueTransaction | None) -> None:
        """Apply the changes to the queue that are due because time has passed.

        A message whose lease expired becomes ready again, or is dead-lettered after `max_attempts`.
        Expired messages are deleted, and delayed messages that are due become ready.
        """
        lapsed = self.rows(
            "queue_id = ? AND stage = ? AND sort <= ? ORDER BY sort LIMIT ?",
            self.id,
            MessageStage.IN_FLIGHT,
            self.now_us,
            CLEANUP_BATCH_SIZE,
        )
        exhausted = [each for each in lapsed if 0 < max_attempts <= each["attempts"]]
        retried = [each for each in lapsed if not 0 < max_attempts <= each["attempts"]]
        for row in retried:
            # The message may have crashed its consumer, so it is delivered first and alone.
            self.update(row, stage=MessageStage.READY, sort=-1, taken_by="", suspect=True)
        self.add_to_total("lapsed", len(lapsed))
        self.emit("message.lapsed", [row["message"] for row in retried])
        if dead_letters is not None:
            self.dead_letter(
                exhausted, dead_letters, encode_error(LEASE_EXPIRED_ERROR), lapsed=True
            )
            log_dead_letters(self.name, [row["message"] for row in exhausted])
        self.expire()
        self._promote_due()

    def _promote_due(self) -> None:
        """Put due messages behind the ready ones, which they could otherwise starve."""
        due = self.rows(
            "queue_id = ? AND stage = ? AND sort <= ? ORDER BY sort, seq LIMIT ?",
            self.id,
            MessageStage.DELAYED,
            self.now_us,
            CLEANUP_BATCH_SIZE,
        )
        if not due:
            return
        for row, seq in zip(due, self.allocate_seqs(len(due)), strict=True):
            self.update(
                row,
                stage=MessageStage.READY,
                sort=9 - row["priority"],
                seq=seq,
                due_us=-arrival_seq(row),
            )

    def expired(self, limit: int = 1) -> list[Row]:
        """Return up to `limit` expired messages."""
        return self.rows(
            "queue_id + 0 = ? AND expires_us > 0 AND taken_by = '' AND expires_us <= ? LIMIT ?",
            self.id,
            self.now_us,
            limit,
        )

    def expire(self) -> int:
        """Delete one batch of expired messages, and return their number."""
        expired = self.expired(CLEANUP_BATCH_SIZE)
        self.delete(expired)
        self.add_to_total("expired", len(expired))
        self.emit("message.expired", [row["message"] for row in expired])
        return len(expired)
