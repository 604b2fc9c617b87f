"""The SQLite implementation of each queue operation, run inside a `QueueTransaction`."""

import json
import math
import sqlite3
from collections.abc import Mapping, Sequence

from coordination.queues.core import declarations
from coordination.queues.core.retry_rules import expiry_limit
from coordination.queues.core.types import (
    RESULT_TTL_MS,
    Declaration,
    OutgoingMessage,
    ReservedMessage,
    ReserveResult,
    SavedOptions,
    SettleAction,
    Settlement,
)
from coordination.queues.stores.result_codes import decode_error, encode_error
from coordination.queues.stores.sql_codec import parse_receipt
from coordination.queues.stores.sqlite.transaction import QueueTransaction, Row
from coordination.queues.stores.tables import MessageStage

IDLE_MS = 60_000
"""The poll interval suggested to a consumer if the queue has no delayed or leased message."""

DECLARE = """
INSERT INTO concord_queue (name, declaration, publishing_paused, consuming_paused)
VALUES (?, ?, 0, 0) RETURNING id
"""
READ_DECLARATION = "SELECT declaration FROM concord_queue WHERE id = ?"
REDECLARE = "UPDATE concord_queue SET declaration = ? WHERE id = ?"
INSERT_TOTALS = "INSERT INTO concord_queue_tally (queue_id) VALUES (?)"
PAUSE = "UPDATE concord_queue SET publishing_paused = ?, consuming_paused = ? WHERE id = ?"
READ_PAUSED = "SELECT publishing_paused, consuming_paused FROM concord_queue WHERE id = ?"
READ_DEDUP = """
SELECT message FROM concord_queue_dedup WHERE queue_id = ? AND dedup = ? AND until_us > ?
"""
SAVE_DEDUP = "INSERT OR REPLACE INTO concord_queue_dedup VALUES (?, ?, ?, ?)"
READY = "queue_id = ? AND stage = ? ORDER BY sort, seq LIMIT ?"
SKIPPED_MAX = 100
"""How many expired messages a `reserve` call looks past, if more expired than it deletes."""
POLL = f"""
SELECT
    EXISTS (SELECT 1 FROM concord_queue_answer
        WHERE queue_id = q.id AND op = :op AND until_us > :now)
    OR EXISTS (SELECT 1 FROM concord_queue_message
        WHERE queue_id + 0 = q.id AND expires_us > 0 AND taken_by = '' AND expires_us <= :now)
    OR NOT q.consuming_paused AND EXISTS (SELECT 1 FROM concord_queue_message
        WHERE queue_id = q.id AND stage = {MessageStage.READY:d}),
    (SELECT min(sort) FROM concord_queue_message
        WHERE queue_id = q.id AND stage = {MessageStage.DELAYED:d}),
    (SELECT min(sort) FROM concord_queue_message
        WHERE queue_id = q.id AND stage = {MessageStage.IN_FLIGHT:d})
FROM concord_queue q WHERE q.name = :name
"""  # noqa: S608
RETRIED = "message.retried"
BY_RECEIPT = "queue_id = ? AND seq + 0 = ? AND taken_by > '' AND taken_by = ? AND attempts = ?"


def create_queue(db: sqlite3.Connection, queue: Declaration, *, node: str) -> int:
    """Create a queue and its dead-letter queue, and return the id of the queue's row."""
    text = json.dumps(declarations.to_fields(queue))
    ((id_,),) = db.execute(DECLARE, (queue.name, text)).fetchall()
    db.execute(INSERT_TOTALS, (id_,))
    QueueTransaction(db, id_, queue.name, node, "").emit("queue.declared", None, **json.loads(text))
    dead_letter_id(db, queue, node=node)
    return int(id_)


def dead_letter_id(db: sqlite3.Connection, queue: Declaration, *, node: str) -> int | None:
    """Return the row id of the queue's dead-letter queue, which is created if it is missing.

    Return None if the queue is configured without a dead-letter queue.
    """
    if queue.dead_letter is None:
        return None
    cursor = db.execute("SELECT id FROM concord_queue WHERE name = ?", (queue.dead_letter,))
    if (row := cursor.fetchone()) is not None:
        return int(row[0])
    return create_queue(db, declarations.for_dead_letters(queue), node=node)


def read_declaration(tx: QueueTransaction) -> SavedOptions:
    """Return the queue's options as saved in the database."""
    ((text,),) = tx.db.execute(READ_DECLARATION, (tx.id,))
    return declarations.from_fields(json.loads(text))


def replace_declaration(tx: QueueTransaction, new: Declaration) -> Declaration:
    """Overwrite the queue's saved options with `new`."""
    text = json.dumps(declarations.to_fields(new))
    if read_declaration(tx) != new.saved:
        tx.db.execute(REDECLARE, (text, tx.id))
        tx.emit("queue.declared", None, **json.loads(text))
        dead_letter_id(tx.db, new, node=tx.node)
    return new


def pause(
    tx: QueueTransaction, *, publishing: bool, consuming: bool, metadata: Mapping[str, str]
) -> None:
    """Set whether publishing and consuming are paused."""
    tx.db.execute(PAUSE, (publishing, consuming, tx.id))
    tx.emit(
        "queue.paused",
        None,
        publishing=int(publishing),
        consuming=int(consuming),
        said=dict(metadata),
    )
    if not consuming:
        tx.wake(1)


def publish(
    tx: QueueTransaction,
    queue: Declaration,
    batch: Sequence[OutgoingMessage],
    *,
    result_ttl_ms: int,
    suffix: str,
    window_ms: int,
) -> str:
    """Publish a batch, and return the result as a string for `result_codes` to parse.

    The result is 'paused' or 'full' if the queue rejects the batch. Otherwise it is
    `as <id> <id> ...` with one id per message, followed by `suffix` (the batch's hash, if any). A
    message dropped for a repeated `dedup_id` is listed with the id of the earlier message.
    """
    if (saved := tx.saved_result()) is not None:
        return saved
    if is_paused(tx):
        return "paused"
    ids, new_messages = deduplicate(tx, batch)
    if not has_capacity(tx, queue, len(new_messages)):
        return "full"
    append_messages(tx, new_messages, window_ms=window_ms)
    return tx.save_result(f"as {' '.join(ids)}{suffix}", result_ttl_ms)


def is_paused(tx: QueueTransaction) -> bool:
    """Return whether publishing is paused."""
    ((paused, _),) = tx.db.execute(READ_PAUSED, (tx.id,))
    return bool(paused)


def has_capacity(tx: QueueTransaction, queue: Declaration, number: int) -> bool:
    """Return whether `number` more messages fit within `max_length`."""
    return queue.max_length is None or tx.make_room(number, queue.max_length) >= number


def deduplicate(
    tx: QueueTransaction, batch: Sequence[OutgoingMessage]
) -> tuple[list[str], list[OutgoingMessage]]:
    """Drop the messages whose `dedup_id` was recently used. Return the id to report for each
    message of `batch` (for a duplicate, the original's id), and the messages to publish.
    """
    originals: dict[str, str] = {}
    ids = []
    for each in batch:
        first = each.id
        if each.dedup:
            known = tx.db.execute(READ_DEDUP, (tx.id, each.dedup, tx.now_us)).fetchone()
            first = originals.setdefault(each.dedup, known[0] if known else each.id)
        ids.append(first)
    return ids, [each for each, first in zip(batch, ids, strict=True) if each.id == first]


def append_messages(
    tx: QueueTransaction, new_messages: Sequence[OutgoingMessage], *, window_ms: int
) -> None:
    """Append new messages to the queue, and record their dedup ids."""
    for each in new_messages:
        if each.dedup:
            until_us = tx.now_us + window_ms * 1_000
            tx.db.execute(SAVE_DEDUP, (tx.id, each.dedup, each.id, until_us))
    tx.enqueue([_row(each, tx.now_us) for each in new_messages])
    tx.add_to_total("published", len(new_messages))
    tx.emit(
        "message.published", [each.id for each in new_messages], **_options(new_messages, tx.now_us)
    )
    tx.wake(len(new_messages))


def _due_us(each: OutgoingMessage, now_us: int) -> int:
    return now_us + each.delay_ms * 1_000 if each.delay_ms else each.due_us


def _options(batch: Sequence[OutgoingMessage], now_us: int) -> dict[str, list[object]]:
    """Return the messages' priorities, due times and groups, for the `message.published` event.

    Each is a list with one value per message. A list is omitted if no message uses that option.
    """
    lists: dict[str, list[object]] = {
        "priorities": [each.priority for each in batch],
        "dues": [_due_us(each, now_us) for each in batch],
        "groups": [each.group for each in batch],
    }
    return {key: values for key, values in lists.items() if any(values)}


def _row(each: OutgoingMessage, now_us: int) -> Row:
    return {
        "message": each.id,
        "body": each.body,
        "headers": each.headers,
        "priority": each.priority,
        "grp": each.group,
        "published_us": now_us,
        "due_us": _due_us(each, now_us),
        "expires_us": now_us + each.expires_ms * 1_000 if each.expires_ms else 0,
        "attempts": 0,
        "taken_by": "",
        "suspect": False,
        "source": "",
        "error": "",
    }


def idle_ms(db: sqlite3.Connection, queue: str, *, op: str, now_us: int) -> int:
    """Return how long `reserve` will have nothing to do, or 0 if it has work now. This only reads.

    The time ends with the next delay or lease, and is at most `IDLE_MS`.
    """
    rows = db.execute(POLL, {"name": queue, "op": op, "now": now_us}).fetchall()
    if not rows:
        return 0  # `reserve` creates the queue
    has_work, *due_times_us = rows[0]
    if has_work:
        return 0
    waits_ms = [math.ceil((at_us - now_us) / 1_000) for at_us in due_times_us if at_us is not None]
    return int(max(0, min([IDLE_MS, *waits_ms])))


def reserve(
    tx: QueueTransaction, queue: Declaration, *, count: int, result_ttl_ms: int
) -> ReserveResult:
    """Lease up to `count` ready messages to the calling consumer."""
    saved = tx.saved_result()
    if saved is not None:
        held = [
            tx.rows(
                "queue_id = ? AND seq + 0 = ? AND taken_by > '' AND taken_by = ?",
                tx.id,
                int(seq),
                tx.op,
            )
            for seq in saved.split()
        ]
        return ReserveResult(
            [_reserved_message(row, tx.op) for rows in held for row in rows], IDLE_MS
        )
    dead_id = dead_letter_id(tx.db, queue, node=tx.node)
    dead_letters = None if dead_id is None else tx.for_queue(dead_id, str(queue.dead_letter))
    tx.apply_timeouts(max_attempts=expiry_limit(queue), dead_letters=dead_letters)
    ((_, paused),) = tx.db.execute(READ_PAUSED, (tx.id,))
    rows: list[Row] = []
    if not paused:
        has_expired = bool(tx.expired())
        rows = _next_ready(tx, count, skipping=SKIPPED_MAX if has_expired else 0)
        if not rows and has_expired:
            return ReserveResult([], 0)  # a live message may be behind the expired ones
    if not rows:
        return ReserveResult([], idle_ms(tx.db, tx.name, op=tx.op, now_us=tx.now_us))
    ends_us = tx.now_us + queue.visibility_ms * 1_000
    messages = []
    for row in rows:
        attempts = row["attempts"] + 1
        tx.update(
            row, stage=MessageStage.IN_FLIGHT, sort=ends_us, attempts=attempts, taken_by=tx.op
        )
        messages.append(_reserved_message(row | {"attempts": attempts}, tx.op))
    tx.add_to_total("delivered", len(rows))
    ids, attempted = [each.id for each in messages], [each.attempts for each in messages]
    tx.emit("message.taken", ids, attempts=attempted, until=ends_us)
    tx.save_result(" ".join(str(row["seq"]) for row in rows), result_ttl_ms)
    return ReserveResult(messages, 0)


def recover_reserve(tx: QueueTransaction) -> bool:
    """Save the result of a reserve call again. Return False if its op id holds no message."""
    where = "queue_id = ? AND stage = ? AND taken_by = ? ORDER BY seq"
    rows = tx.rows(where, tx.id, MessageStage.IN_FLIGHT, tx.op)
    # Without messages this is only a trial write, whose result expires at once.
    tx.save_result(" ".join(str(row["seq"]) for row in rows), RESULT_TTL_MS if rows else 0)
    return bool(rows)


def _next_ready(tx: QueueTransaction, count: int, *, skipping: int) -> list[Row]:
    """Return up to `count` ready messages from the front of the queue, omitting expired ones.

    `skipping` is the number of extra rows to read, to make up for the expired messages.
    """
    front = tx.rows(READY, tx.id, MessageStage.READY, count + skipping)
    live = [row for row in front if not 0 < row["expires_us"] <= tx.now_us]
    is_suspect = bool(live) and live[0]["sort"] < 0
    return live[: 1 if is_suspect else count]


def _reserved_message(row: Row, op: str) -> ReservedMessage:
    return ReservedMessage(
        row["message"],
        f"{row['attempts']}.{op}.{row['seq']}.{row['message']}",
        row["attempts"],
        row["body"],
        row["headers"],
        row["published_us"],
        row["priority"],
        row["grp"],
        row["expires_us"],
        bool(row["suspect"]),
        row["source"],
        decode_error(row["error"]),
    )


def _row_for_receipt(tx: QueueTransaction, receipt: str) -> Row | None:
    """Return the row of the message that was delivered with `receipt` (the token for acking it).

    Return None if the receipt is no longer valid.
    """
    seq, id_ = parse_receipt(receipt)
    attempts, _, rest = receipt.partition(".")
    rows = tx.rows(BY_RECEIPT, tx.id, seq, rest.partition(".")[0], int(attempts))
    return rows[0] if rows and rows[0]["message"] == id_ else None


def settle(
    tx: QueueTransaction, queue: Declaration, batch: Sequence[Settlement], *, result_ttl_ms: int
) -> str:
    """Ack, retry, dead-letter or release each message. Return one digit per receipt: 1 if it was
    accepted, 0 if it is no longer valid.
    """
    if (saved := tx.saved_result()) is not None:
        return saved
    dead_id = dead_letter_id(tx.db, queue, node=tx.node)
    done: dict[str, list[str]] = {}
    errors: list[str] = []
    dues: list[int] = []
    freed, digits = 0, ""
    for each in batch:
        row = _row_for_receipt(tx, each.receipt)
        if row is None:
            digits += "0"
            done.setdefault("message.refused", []).append(parse_receipt(each.receipt)[1])
            continue
        digits += "1"
        if each.action is SettleAction.DEAD and dead_id is not None:
            dead_letters = tx.for_queue(dead_id, str(queue.dead_letter))
            freed += tx.dead_letter([row], dead_letters, encode_error(each.error))
            continue
        kind, unblocked = _apply_settlement(tx, each, row)
        done.setdefault(kind, []).append(row["message"])
        if kind == RETRIED:
            errors.append(encode_error(each.error))
            dues.append(tx.now_us + each.delay_ms * 1_000 if each.delay_ms else 0)
        freed += unblocked
    tx.add_to_total("acked", len(done.get("message.acked", ())))
    for kind, ids in done.items():
        data = {"errors": errors, "dues": dues} if kind == RETRIED else {}
        tx.emit(kind, ids, **data)
    # Notify for delayed messages too, so that waiters learn when to poll again.
    tx.wake(freed)
    return tx.save_result(digits, result_ttl_ms)


def _apply_settlement(tx: QueueTransaction, each: Settlement, row: Row) -> tuple[str, int]:
    """Ack, release or retry one message. Return the event type, and the number of messages that
    became available as a result.
    """
    if each.action is SettleAction.ACK:
        return "message.acked", tx.delete([row])
    due_us = tx.now_us + each.delay_ms * 1_000
    if each.action is SettleAction.RELEASE:
        tx.release(row, due_us=due_us)
        return "message.released", 1
    tx.requeue(row, due_us=due_us, error=encode_error(each.error))
    return RETRIED, 1


def extend(tx: QueueTransaction, receipts: Sequence[str], *, lease_ms: int) -> list[bool]:
    """Extend the leases of in-flight messages to `lease_ms` from now.

    Return one bool for each of the deliveries' `receipts`: False if it is no longer valid.
    """
    ends_us = tx.now_us + lease_ms * 1_000
    rows = [_row_for_receipt(tx, receipt) for receipt in receipts]
    for row in rows:
        if row is not None:
            tx.update(row, sort=ends_us)
    ids = [row["message"] for row in rows if row is not None]
    tx.emit("message.extended", ids, until=ends_us)
    return [row is not None for row in rows]
