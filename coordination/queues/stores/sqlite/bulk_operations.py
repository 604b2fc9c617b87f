"""Moves, redrives (requeues dead letters) and deletes the messages of SQLite queues.

Each call handles one batch of messages, or a single message chosen by id.
"""

from collections.abc import Mapping, Sequence

from coordination.queues.core.types import MessageKey
from coordination.queues.stores.sqlite.transaction import QueueTransaction, Row, arrival_seq
from coordination.queues.stores.tables import ARRIVAL_SEQ, MessageStage

DEAD_LETTERS_OF = (
    "queue_id + 0 = ? AND source = ? AND NOT (source = '') AND taken_by = '' "
    f"AND {ARRIVAL_SEQ} <= ? ORDER BY seq LIMIT ?"
)
IS_WAITING = f"stage + 0 < {MessageStage.IN_FLIGHT} AND queue_id + 0 = ?"
"""This form of the condition selects the index of message ids."""
LAST_SEQ = "SELECT last_seq FROM concord_queue WHERE id = ?"


def run_step(  # noqa: PLR0913
    tx: QueueTransaction,
    *,
    limit: int,
    cursor: str | None,
    only: Sequence[MessageKey],
    metadata: Mapping[str, str],
    result_ttl_ms: int,
    dead_letters_of: str | None = None,
    to: QueueTransaction | None = None,
    max_length: int | None = None,
) -> str:
    """Move up to `limit` ready or delayed messages to `to`, or delete them if `to` is None.

    This is one step of a move, redrive or purge. Return 'full' if the target queue has no capacity
    left. Otherwise return '<count> <cursor>': the number of messages affected, and the cursor for
    the next step, which is empty after the last step.
    """
    if (saved := tx.saved_result()) is not None:
        return saved
    if to is not None and max_length is not None:
        limit = min(limit, to.make_room(limit, max_length))
        if limit <= 0:
            return "full"
    last = int(cursor) if cursor else tx.db.execute(LAST_SEQ, (tx.id,)).fetchone()[0]
    if only:
        ids = dict(only)
        placeholders = ",".join("?" * len(ids))
        where = f"{IS_WAITING} AND message IN ({placeholders}) ORDER BY {ARRIVAL_SEQ}"
        found = tx.rows(where, tx.id, *ids.values())
        rows = [row for row in found if row["message"] == ids.get(arrival_seq(row))][:limit]
    elif dead_letters_of is not None:
        rows = _next_dead_letters(tx, dead_letters_of, last_seq=last, limit=limit)
    else:
        rows = tx.rows(
            f"queue_id = ? AND stage < ? AND {ARRIVAL_SEQ} <= ? ORDER BY stage, sort, seq LIMIT ?",
            tx.id,
            MessageStage.IN_FLIGHT,
            last,
            limit,
        )
    _remove(tx, to, rows, metadata=metadata, redriven=dead_letters_of is not None)
    next_cursor = last if len(rows) == limit else ""
    return tx.save_result(f"{len(rows)} {next_cursor}", result_ttl_ms)


def _next_dead_letters(
    tx: QueueTransaction, source: str, *, last_seq: int, limit: int
) -> list[Row]:
    rows = tx.rows(DEAD_LETTERS_OF, tx.id, source, last_seq, limit)
    by_arrival = {arrival_seq(row): row for row in rows}
    # After a delay, a group's first message has a higher seq than the rest. It must go first.
    for group in {row["grp"] for row in rows if row["stage"] == MessageStage.WAITING_FOR_GROUP}:
        head = tx.head_of_group(group)
        if head and head["source"] == source and not head["taken_by"]:
            by_arrival[arrival_seq(head)] = head
    return [by_arrival[seq] for seq in sorted(by_arrival)[:limit]]


def pick(
    tx: QueueTransaction,
    message: str,
    *,
    metadata: Mapping[str, str],
    result_ttl_ms: int,
    dead_letters_of: str | None = None,
    to: QueueTransaction | None = None,
    max_length: int | None = None,
) -> str:
    """Move the message with the id `message` to `to`, or delete it if `to` is None.

    Return '1' on success, '0' if the message is missing or in flight, and 'full' if the target
    queue has no capacity left.
    """
    if (saved := tx.saved_result()) is not None:
        return saved
    rows = tx.rows(
        f"{IS_WAITING} AND message = ? AND (? OR source = ?) LIMIT 1",
        tx.id,
        message,
        dead_letters_of is None,
        dead_letters_of or "",
    )
    if rows and to is not None and max_length is not None and to.length() >= max_length:
        return "full"
    _remove(tx, to, rows, metadata=metadata, redriven=dead_letters_of is not None)
    return tx.save_result(str(len(rows)), result_ttl_ms)


def _remove(
    tx: QueueTransaction,
    to: QueueTransaction | None,
    rows: Sequence[Row],
    *,
    metadata: Mapping[str, str],
    redriven: bool,
) -> None:
    """Remove `rows` from their queue, and append them to `to` unless that is None."""
    tx.wake(tx.delete(rows))
    if to is None:
        tx.add_to_total("purged", len(rows))
        tx.emit("message.purged", [row["message"] for row in rows], said=dict(metadata))
    elif rows:
        _append_to_target(tx, to, rows, metadata=metadata, redriven=redriven)


def _append_to_target(
    tx: QueueTransaction,
    to: QueueTransaction,
    rows: Sequence[Row],
    *,
    metadata: Mapping[str, str],
    redriven: bool,
) -> None:
    source = {"source": ""} if redriven else {}
    to.enqueue([row | {"attempts": 0, "suspect": False, "due_us": 0} | source for row in rows])
    ids = [row["message"] for row in rows]
    tx.add_to_total("moved_out", len(rows))
    to.add_to_total("redriven" if redriven else "moved_in", len(rows))
    tx.emit("message.moved", ids, said=dict(metadata), to=to.name)
    kind = "message.redriven" if redriven else "message.arrived"
    to.emit(kind, ids, said=dict(metadata), source=tx.name)
    to.wake(len(rows))
