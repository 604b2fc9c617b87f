"""SQL fragments, argument encoding and row decoding shared by the PostgreSQL and SQLite stores."""

import json
from collections.abc import Sequence
from types import MappingProxyType
from typing import Any

from coordination.kernel import typed_values
from coordination.kernel.timestamps import from_us
from coordination.queues.core.message_counts import QueueCounts
from coordination.queues.core.types import (
    Declaration,
    MessageState,
    OutgoingMessage,
    PeekedMessage,
    QueueStats,
    QueueTotals,
    ReservedMessage,
    ScannedMessage,
    SettleAction,
    Settlement,
)
from coordination.queues.stores.message_encryption import decode_for_peek
from coordination.queues.stores.option_resolution import decode_declaration
from coordination.queues.stores.result_codes import decode_error, encode_error
from coordination.queues.stores.tables import ARRIVAL_SEQ, MessageStage

SEQ_DIGITS_MAX = 18
LINES_PER_MESSAGE = 12
"""The number of lines that `concord_queue_reserve` returns for each message."""
PERMIT_UNTIL_US = 2**63 - 1
"""The expiry of a move permit, which is stored as a saved result that never expires.

Its op id is `PERMIT_OP` plus the source queue's name. No call's op id contains a space.
"""
PERMIT_OP = "permit "

STATE_CONDITIONS = {
    # A single range, so that the primary key returns the rows in order.
    MessageState.READY: f"m.stage < {MessageStage.IN_FLIGHT} AND m.stage <> {MessageStage.DELAYED}",
    MessageState.DELAYED: f"m.stage = {MessageStage.DELAYED}",
    MessageState.IN_FLIGHT: f"m.stage = {MessageStage.IN_FLIGHT}",
}
PEEK_COLUMNS = (
    "m.message, m.sort, m.attempts, m.priority, m.grp, m.published_us, m.expires_us, m.source, "
    "m.error, m.headers, m.body"
)
SCAN_COLUMNS = f"{ARRIVAL_SEQ} AS seq, m.message, m.stage, m.published_us, m.source, m.error"
_STATES = {
    MessageStage.DELAYED: MessageState.DELAYED,
    MessageStage.IN_FLIGHT: MessageState.IN_FLIGHT,
}
TOTAL_COLUMNS = (
    "published",
    "acked",
    "dead",
    "expired",
    "purged",
    "moved_in",
    "moved_out",
    "redriven",
    "delivered",
    "lapsed",
)
COUNTED_MAX = 2_000_000
INSPECTED_MAX = 5_000
"""How many rows of a queue the auditor checks for an impossible stage. Ready ones come last."""
_IMPOSSIBLE_STAGE = f"""stage NOT BETWEEN {min(MessageStage)} AND {max(MessageStage)}
    OR (stage = {MessageStage.IN_FLIGHT}) = (taken_by = '')
    OR stage IN ({MessageStage.ARRIVED}, {MessageStage.WAITING_FOR_GROUP}) AND grp = ''"""
_TOTALS = ", ".join(f"coalesce(sum({column}), 0) AS {column}" for column in TOTAL_COLUMNS)
STAGE_COUNTS = f"""count(*) FILTER (WHERE stage = {MessageStage.READY}) AS ready,
    count(*) FILTER (WHERE stage = {MessageStage.DELAYED}) AS delayed,
    count(*) FILTER (WHERE stage IN ({MessageStage.ARRIVED}, {MessageStage.WAITING_FOR_GROUP}))
        AS grouped,
    count(*) FILTER (WHERE stage = {MessageStage.IN_FLIGHT}) AS in_flight"""
"""Computes the columns of `concord_queue_depth` from message rows."""


def _rows_of(table: str, name: str) -> str:
    return f"{table} WHERE queue_id = (SELECT id FROM concord_queue WHERE name = {name})"  # noqa: S608


def _oldest() -> str:
    # The oldest message of each priority, and the oldest suspect, which the index finds directly.
    firsts = " UNION ALL ".join(
        "SELECT (SELECT m.published_us FROM concord_queue_message m "  # noqa: S608
        f"WHERE m.queue_id = q.id AND m.stage = 0 AND m.sort = {sort} ORDER BY m.seq LIMIT 1) AS at"
        for sort in range(-1, 10)
    )
    return f"(SELECT min(at) FROM ({firsts}) firsts)"  # noqa: S608


def stats_sql(*, name: str, dead_letter: str, now: str) -> str:
    """Return the SQL query for a queue's statistics. The arguments are SQL expressions.

    `decode_stats` decodes the result. The query reads the running counts that triggers keep in
    `concord_queue_depth`, so its cost does not depend on the length of the queue. One statement
    keeps all figures consistent. PostgreSQL has the function `concord_queue_stats` instead.
    """
    stages = ("ready", "grouped", "delayed", "in_flight")
    return f"""
SELECT {now}, q.declaration, CAST(q.publishing_paused AS int), CAST(q.consuming_paused AS int),
    c.ready + c.grouped, c.grouped, c.delayed, c.in_flight,
    (SELECT coalesce(sum({" + ".join(stages)}), 0)
        FROM {_rows_of("concord_queue_depth", dead_letter)}),
    CASE WHEN c.ready > 0 THEN {_oldest()} END, t.*
FROM concord_queue q,
    (SELECT {", ".join(f"coalesce(sum({each}), 0) AS {each}" for each in stages)}
        FROM {_rows_of("concord_queue_depth", name)}) c,
    (SELECT {_TOTALS} FROM {_rows_of("concord_queue_tally", name)}) t
WHERE q.name = {name}"""  # noqa: S608


def count_sql(*, name: str, now: str, running_counts: str, most: int = COUNTED_MAX) -> str:
    """Return the SQL query that counts a queue's messages. The arguments are SQL expressions.

    `decode_counts` decodes the result. The query counts the message rows instead of reading a
    running count, because the auditor must check how many messages really exist. It compares
    them with `running_counts`, the queue's rows of `concord_queue_depth`. It stops above `most`.
    """
    messages = _rows_of("concord_queue_message", name)
    return f"""
SELECT {now}, c.held,
    CAST((c.ready, c.delayed, c.grouped, c.in_flight) <> (
        SELECT coalesce(sum(ready), 0), coalesce(sum(delayed), 0), coalesce(sum(grouped), 0),
            coalesce(sum(in_flight), 0)
        FROM {running_counts}) AS int),
    (SELECT count(*) FROM (SELECT stage, grp, taken_by FROM {messages}
        ORDER BY stage DESC, sort DESC, seq DESC LIMIT {min(most, INSPECTED_MAX)}) m
        WHERE {_IMPOSSIBLE_STAGE}),
    t.*
FROM (SELECT count(*) AS held, {STAGE_COUNTS}
        FROM (SELECT stage FROM {messages} ORDER BY stage LIMIT {most + 1}) m) c,
    (SELECT {_TOTALS} FROM {_rows_of("concord_queue_tally", name)}) t"""  # noqa: S608


def estimate_sql(*, name: str, now: str, running_counts: str) -> str:
    """Like `count_sql`, but trust the running counts unless the queue has no row at all."""
    first = f"SELECT seq FROM {_rows_of('concord_queue_message', name)} ORDER BY stage, sort, seq"  # noqa: S608
    return f"""
SELECT {now}, CASE WHEN ({first} LIMIT 1) IS NULL THEN 0 ELSE (
        SELECT coalesce(sum(ready + delayed + grouped + in_flight), 0) FROM {running_counts}) END,
    0 AS differs, 0 AS misplaced, {_TOTALS}
FROM {_rows_of("concord_queue_tally", name)}"""  # noqa: S608


def encode_batch(batch: Sequence[OutgoingMessage]) -> tuple[str, ...]:
    """Encode messages as the arguments of the SQL function `concord_queue_publish`.

    Return one string per field (id, headers, body and so on), with one line per message. The string
    is empty if every message has that field's default value.
    """

    def lines(values: list[str], default: str) -> str:
        return "" if all(value == default for value in values) else "\n".join(values)

    return (
        "\n".join(each.id for each in batch),
        lines([each.headers for each in batch], "{}"),
        "\n".join(each.body for each in batch),
        lines([str(each.priority) for each in batch], "0"),
        lines([str(each.delay_ms * 1000) for each in batch], "0"),
        lines([str(each.due_us) for each in batch], "0"),
        lines([str(each.expires_ms * 1000) for each in batch], "0"),
        lines([each.group for each in batch], ""),
        lines([each.dedup for each in batch], ""),
    )


def decode_reserved(lines: str | None, op: str) -> list[ReservedMessage]:
    """Decode the text that the SQL function `concord_queue_reserve` returns into messages."""
    if lines is None:
        return []
    split = lines.split("\n")
    return [
        _decode_message(split[start : start + LINES_PER_MESSAGE], op=op)
        for start in range(0, len(split), LINES_PER_MESSAGE)
    ]


def _decode_message(line: Sequence[str], *, op: str) -> ReservedMessage:
    seq, id_, attempts, priority, at, expires, suspect, group, source, error, headers, body = line
    return ReservedMessage(
        id_,
        f"{attempts}.{op}.{seq}.{id_}",
        int(attempts),
        body,
        headers,
        int(at),
        int(priority),
        group,
        int(expires),
        suspect == "1",
        source,
        decode_error(error),
    )


class ReceiptBatch:
    """Encodes the receipts of one call for a SQL store, and decodes the store's reply.

    The receipts are sorted by their messages' sequence numbers, so that concurrent calls lock rows
    in the same order.
    """

    def __init__(self, receipts: Sequence[str]) -> None:
        self._first: dict[str, int] = {}
        """Maps each receipt to its first index in the caller's list.

        A message whose receipt is listed twice is acked, nacked or released only once.
        """
        for index, receipt in enumerate(receipts):
            self._first.setdefault(receipt, index)
        self._count = len(receipts)
        parsed = {receipt: parse_receipt(receipt) for receipt in self._first}
        self._order = sorted(self._first, key=lambda receipt: parsed[receipt][0])
        seqs = [parsed[receipt][0] for receipt in self._order]
        self._each_seq_once = len(set(seqs)) == len(seqs)
        self.columns = (
            "\n".join(receipt.replace("\n", " ") for receipt in self._order),
            "\n".join(map(str, seqs)),
            "\n".join(parsed[receipt][1].replace("\n", " ") for receipt in self._order),
        )
        """Three strings with one line per receipt: the receipts, their messages' sequence numbers,
        and their message ids.
        """

    def encode_actions(self, batch: Sequence[Settlement]) -> tuple[str, str, str]:
        """Encode what to do with each reserved message, such as ack or nack, as SQL arguments.

        Return (actions, delays in microseconds, errors): three strings with one line per message.
        All three are empty if the batch consists of acks of distinct messages.
        """
        if self._each_seq_once and all(each.action is SettleAction.ACK for each in batch):
            return "", "", ""
        ordered = [batch[self._first[receipt]] for receipt in self._order]
        return (
            "\n".join(each.action.value for each in ordered),
            "\n".join(str(each.delay_ms * 1000) for each in ordered),
            "\n".join(encode_error(each.error) for each in ordered) or "\n",
        )

    def decode_results(self, digits: str) -> list[bool]:
        """Convert the store's reply, one digit per receipt (1 if it was valid), to booleans in the
        order in which the caller passed the receipts.
        """
        results = [False] * self._count
        for receipt, digit in zip(self._order, digits, strict=True):
            results[self._first[receipt]] = digit == "1"
        return results


def parse_receipt(receipt: str) -> tuple[int, str]:
    """Return a receipt's sequence number and message id. A malformed receipt gets the number 0,
    which no message has.
    """
    _attempts, _, rest = receipt.partition(".")
    _op, _, rest_of_receipt = rest.partition(".")
    seq, _, id_ = rest_of_receipt.partition(".")
    is_valid = seq.isascii() and seq.isdecimal() and len(seq) <= SEQ_DIGITS_MAX
    return (int(seq), id_) if is_valid else (0, rest_of_receipt)


def decode_peeked(row: Sequence[Any], state: MessageState) -> PeekedMessage:
    """Decode a database row with the `PEEK_COLUMNS` into a message, for a peek at a queue."""
    id_, sort, attempts, priority, group, at, expires, source, error, headers, body = row
    return PeekedMessage(
        id=id_,
        state=state,
        body=decode_for_peek(body),
        headers=typed_values.unwrap(json.loads(headers)),
        attempts=int(attempts),
        priority=int(priority),
        group=group or None,
        published_at=from_us(int(at)),
        at=None if state is MessageState.READY else from_us(int(sort)),
        expires_at=from_us(int(expires)) if int(expires) else None,
        source=source or None,
        error=decode_error(error) or None,
    )


def decode_with_stage(row: Sequence[Any]) -> PeekedMessage:
    """Decode a database row with the message's stage, followed by the `PEEK_COLUMNS`."""
    return decode_peeked(row[1:], _STATES.get(MessageStage(int(row[0])), MessageState.READY))


def decode_scanned(rows: Sequence[Sequence[Any]]) -> list[ScannedMessage]:
    """Decode database rows with the `SCAN_COLUMNS`."""
    in_flight = MessageStage.IN_FLIGHT.value
    return [
        ScannedMessage(int(seq), id_, int(stage) == in_flight, int(at), source, decode_error(error))
        for seq, id_, stage, at, source, error in rows
    ]


def decode_stats(row: Sequence[Any], queue: Declaration, *, store: str) -> QueueStats:
    """Convert the row of `stats_sql` or `concord_queue_stats` to `QueueStats`."""
    now, declaration, publishing, consuming, *rest = row
    ready, grouped, delayed, in_flight, dead = (int(each) for each in rest[:5])
    oldest_us = rest[5]
    return QueueStats(
        name=queue.name,
        store=store,
        at=from_us(int(now)),
        ready=ready,
        delayed=delayed,
        in_flight=in_flight,
        dead=dead,
        grouped=grouped,
        oldest_age=None if oldest_us is None else max(0, int(now) - int(oldest_us)) / 1e6,
        publishing_paused=bool(int(publishing)),
        consuming_paused=bool(int(consuming)),
        totals=_decode_totals(rest[6:]),
        declaration=decode_declaration(store, queue.name, declaration),
        extra=MappingProxyType({"messages": ready + delayed + in_flight}),
    )


def decode_counts(row: Sequence[Any], queue: str, *, store: str) -> QueueCounts:
    """Convert the row of `count_sql` to `QueueCounts`."""
    now, held, differs, misplaced, *totals = row
    is_exact = int(held) <= COUNTED_MAX
    return QueueCounts(
        store=store,
        queue=queue,
        at_us=int(now),
        totals=_decode_totals(totals),
        held=int(held),
        deliverable=int(held) - int(misplaced),
        exact=is_exact,
        is_miscounted=is_exact and bool(int(differs)),
    )


def _decode_totals(values: Sequence[Any]) -> QueueTotals:
    return QueueTotals(**dict(zip(TOTAL_COLUMNS, map(int, values), strict=True)))
