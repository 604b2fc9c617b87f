"""The steps and statements that the PostgreSQL and SQLite queue stores share."""

import json
from abc import abstractmethod
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from coordination.kernel.settings.values import StoreSettings
from coordination.kernel.text_sanitizer import storable
from coordination.queues.core import op_id_digests
from coordination.queues.core.message_counts import QueueCounts
from coordination.queues.core.types import (
    ALL_CAPABILITIES,
    READ_PAGE_SIZE,
    BulkStepResult,
    Declaration,
    MessageKey,
    MessageState,
    OutgoingMessage,
    PeekedMessage,
    PublishResult,
    ScannedMessage,
)
from coordination.queues.stores import move_permits, result_codes, sql_codec
from coordination.queues.stores.companions import Companion
from coordination.queues.stores.message_encryption import MessageDecryptor
from coordination.queues.stores.option_resolution import DeclaringStore
from coordination.queues.stores.tables import ARRIVAL_SEQ, MessageStage

NAMES = "SELECT name FROM concord_queue"
PERMITS = """
SELECT a.op, a.said FROM concord_queue_answer a JOIN concord_queue q ON q.id = a.queue_id + 0
WHERE q.name = $1 AND a.until_us = $2"""
SAVE_PERMIT = """
INSERT INTO concord_queue_answer (queue_id, op, said, until_us)
SELECT id, CAST($2 AS text), CAST($3 AS text), CAST($4 AS bigint) FROM concord_queue WHERE name = $1
ON CONFLICT (queue_id, op) DO UPDATE SET said = excluded.said"""
# No join: with the queue id known in advance, the index returns the rows in order.
PEEK = f"""
SELECT {sql_codec.PEEK_COLUMNS} FROM concord_queue_message m
WHERE m.queue_id = (SELECT id FROM concord_queue WHERE name = $1) AND {{}}
ORDER BY m.stage, m.sort, m.seq LIMIT $2"""  # noqa: S608
_QUEUE_ID = "(SELECT id FROM concord_queue WHERE name = $1)"
_MESSAGES = f"concord_queue_message m WHERE m.queue_id = {_QUEUE_ID}"
# No index is ordered by seq, so the primary key alone finds the end of the page. A message's seq
# never falls, so the pages miss no message.
SCAN = f"""
SELECT m.seq AS position, {sql_codec.SCAN_COLUMNS}
FROM {_MESSAGES} AND m.seq > $2 AND m.seq <= (
    SELECT max(seq) FROM (SELECT m.seq FROM {_MESSAGES} AND m.seq > $2 ORDER BY m.seq LIMIT $3) p)
"""  # noqa: S608
SCAN_PAGE_SIZE = 20_000
# The index of ids has only the waiting messages. The few in flight are adjacent in the primary key.
BY_ID = f"""
SELECT {{columns}} FROM concord_queue_message m WHERE m.message {{is_listed}}
    AND m.stage + 0 < {MessageStage.IN_FLIGHT} AND m.queue_id + 0 = {_QUEUE_ID}
UNION ALL
SELECT {{columns}} FROM {_MESSAGES} AND m.stage = {MessageStage.IN_FLIGHT}
    AND m.message {{is_listed}}
ORDER BY seq"""  # noqa: S608
# The next `reserve` makes these messages ready, as it does when a delay ends by itself.
MAKE_DUE = f"""
UPDATE concord_queue_message AS m
SET sort = CASE WHEN m.stage = {MessageStage.DELAYED} AND m.sort > {{now}} THEN {{now}}
    ELSE m.sort END
WHERE m.message {{is_listed}} AND m.stage + 0 < {MessageStage.IN_FLIGHT}
    AND m.queue_id + 0 = {_QUEUE_ID}
RETURNING message"""  # noqa: S608
_READ_COLUMNS = f"{ARRIVAL_SEQ} AS seq, m.stage, {sql_codec.PEEK_COLUMNS}"
_WAITING_LANES = (
    *(f"m.stage = {MessageStage.READY} AND m.sort = {sort}" for sort in range(-1, 10)),
    f"m.stage = {MessageStage.DELAYED}",
    f"m.stage = {MessageStage.ARRIVED}",
    f"m.stage = {MessageStage.WAITING_FOR_GROUP}",
)
# The subquery hides the limit from the planner, which would sort a lane that it thinks is shorter.
_LANE_END = f"""
SELECT * FROM (SELECT {sql_codec.SCAN_COLUMNS} FROM {_MESSAGES} AND {{}}
    ORDER BY m.sort DESC, m.seq DESC LIMIT (SELECT CAST($2 AS bigint))) lane"""  # noqa: S608
NEWEST = " UNION ALL ".join(map(_LANE_END.format, _WAITING_LANES)) + " ORDER BY seq DESC LIMIT $2"


def is_in_flight_sql(*, queue: str, message: str) -> str:
    """Return SQL for whether a message is reserved, which gives NULL if the queue lacks it.

    The arguments are SQL expressions for the queue's name and the message's id.
    """
    found = BY_ID.format(columns="m.seq, m.stage", is_listed=f"= {message}").replace("$1", queue)
    return f"(SELECT max(stage) = {MessageStage.IN_FLIGHT} FROM ({found}) found)"  # noqa: S608


class MessageTransfer(NamedTuple):
    """The arguments that `move`, `purge` and `pick` share."""

    source: Declaration
    to: Declaration | None
    """The target queue, or None to delete the messages."""
    op: str
    dead_letters_of: str | None
    metadata: Mapping[str, str]
    deadline_ms: int | None


class SqlQueues(DeclaringStore):
    """Base class of the stores that keep each message in a row. See `QueueStore` for the methods.

    `_publish`, `_bulk_step` and `_pick` return the result strings that `result_codes` parses.
    """

    capabilities = ALL_CAPABILITIES
    in_json_array: str
    """The SQL operator and operand that match any text in the JSON array `{}`."""

    def __init__(self, settings: StoreSettings, *, default_deadline_ms: int) -> None:
        limits: Mapping[str, Any] = settings.options
        self.alias = settings.alias
        self.database: str | None = settings.using
        self.deadline_ms: int = limits.get("deadline_ms", default_deadline_ms)

    def publish(
        self,
        queue: Declaration,
        batch: Sequence[OutgoingMessage],
        *,
        op: str,
        result_ttl_ms: int,
        digest: str = "",
        deadline_ms: int | None = None,
        companion: Companion | None = None,
    ) -> list[PublishResult]:
        suffix = op_id_digests.result_suffix(digest)
        saved = self._publish(queue, batch, op, result_ttl_ms, suffix, deadline_ms, companion)
        result = op_id_digests.check_result(saved, digest, queue=queue.name, store=self.alias)
        return result_codes.parse_publish_result(result, batch, queue=queue, store=self.alias)

    def peek(self, queue: Declaration, *, state: MessageState, limit: int) -> list[PeekedMessage]:
        rows = self._read_queue(queue, PEEK.format(sql_codec.STATE_CONDITIONS[state]), limit)
        peeked = [sql_codec.decode_peeked(row, state) for row in rows]
        return MessageDecryptor(self, queue.name).peeked(peeked)

    def scan(self, queue: Declaration, *, after_seq: int = 0) -> Iterator[ScannedMessage]:
        position = after_seq
        while True:
            rows = self._read_queue(queue, SCAN, position, SCAN_PAGE_SIZE)
            page = sql_codec.decode_scanned([row[1:] for row in rows])
            yield from (message for message in page if message.seq > after_seq)
            if len(page) < SCAN_PAGE_SIZE:
                return
            position = max(int(row[0]) for row in rows)

    def newest(self, queue: Declaration, *, limit: int) -> list[ScannedMessage]:
        return sql_codec.decode_scanned(self._read_queue(queue, NEWEST, limit))

    def locate(self, queue: Declaration, ids: Collection[str]) -> Iterator[ScannedMessage]:
        listed = list(ids)
        for start in range(0, len(listed), READ_PAGE_SIZE):
            page = listed[start : start + READ_PAGE_SIZE]
            yield from sql_codec.decode_scanned(self._by_id(queue, sql_codec.SCAN_COLUMNS, page))

    def read(self, queue: Declaration, keys: Sequence[MessageKey]) -> Iterator[PeekedMessage]:
        for start in range(0, len(keys), READ_PAGE_SIZE):
            ids = dict(keys[start : start + READ_PAGE_SIZE])
            rows = self._by_id(queue, _READ_COLUMNS, list(ids.values()))
            yield from self._decrypted(queue, [row for row in rows if int(row[0]) in ids])

    def find(self, queue: Declaration, message: str) -> PeekedMessage | None:
        rows = self._by_id(queue, _READ_COLUMNS, [storable(message)])
        return next(iter(self._decrypted(queue, rows)), None)

    def _by_id(self, queue: Declaration, columns: str, ids: list[str]) -> Sequence[Sequence[Any]]:
        sql = BY_ID.format(columns=columns, is_listed=self.in_json_array.format("$2"))
        return self._read_queue(queue, sql, json.dumps(ids, ensure_ascii=False))

    def _decrypted(self, queue: Declaration, rows: Sequence[Sequence[Any]]) -> list[PeekedMessage]:
        messages = (sql_codec.decode_with_stage(row[1:]) for row in rows)
        return MessageDecryptor(self, queue.name).peeked(messages)

    def transfer(
        self,
        source: Declaration,
        keys: Sequence[MessageKey],
        *,
        to: Declaration | None,
        op: str,
        limit: int,
        cursor: str | None,
        dead_letters_of: str | None,
        metadata: Mapping[str, str],
    ) -> BulkStepResult:
        if to is not None and dead_letters_of is None:
            move_permits.permit_move(self, source.name, to.name)
        transfer = MessageTransfer(source, to, op, dead_letters_of, metadata, None)

        def step(only: Sequence[MessageKey]) -> BulkStepResult:
            # One more than can be found, so that only a full target leaves a cursor.
            result = self._bulk_step(transfer, len(only) + 1, str(only[-1][0]), only)
            return result_codes.parse_step_result(result, to=to or source, store=self.alias)

        return result_codes.step_through(keys, limit, cursor, step)

    def first_cursor(self, last_seq: int) -> str:
        return str(last_seq)

    def move(
        self,
        source: Declaration,
        to: Declaration,
        *,
        op: str,
        limit: int,
        cursor: str | None,
        dead_letters_of: str | None = None,
        metadata: Mapping[str, str],
        deadline_ms: int | None = None,
    ) -> BulkStepResult:
        if dead_letters_of is None:
            move_permits.permit_move(self, source.name, to.name)
        transfer = MessageTransfer(source, to, op, dead_letters_of, metadata, deadline_ms)
        result = self._bulk_step(transfer, limit, cursor)
        return result_codes.parse_step_result(result, to=to, store=self.alias)

    def purge(
        self,
        queue: Declaration,
        *,
        op: str,
        limit: int,
        cursor: str | None,
        metadata: Mapping[str, str],
        deadline_ms: int | None = None,
    ) -> BulkStepResult:
        transfer = MessageTransfer(queue, None, op, None, metadata, deadline_ms)
        result = self._bulk_step(transfer, limit, cursor)
        return result_codes.parse_step_result(result, to=queue, store=self.alias)

    def pick(
        self,
        queue: Declaration,
        message: str,
        *,
        to: Declaration | None,
        op: str,
        dead_letters_of: str | None = None,
        metadata: Mapping[str, str],
        deadline_ms: int | None = None,
    ) -> bool:
        if to is not None and dead_letters_of is None:
            move_permits.permit_move(self, queue.name, to.name)
        transfer = MessageTransfer(queue, to, op, dead_letters_of, metadata, deadline_ms)
        result = self._pick(transfer, message)
        return result_codes.parse_pick_result(result, message, queue=queue, to=to, store=self.alias)

    def names(self) -> list[str]:
        return sorted(str(name) for (name,) in self._run(NAMES))

    def permit_targets(self) -> list[str]:
        return self.names()

    def permits(self, queue: str) -> dict[str, str]:
        rows = self._run(PERMITS, queue, sql_codec.PERMIT_UNTIL_US)
        return {str(op).removeprefix(sql_codec.PERMIT_OP): str(permit) for op, permit in rows}

    def save_permit(self, queue: str, source: str, permit: str) -> None:
        op = sql_codec.PERMIT_OP + source
        self._write(SAVE_PERMIT, queue, op, permit, sql_codec.PERMIT_UNTIL_US)

    @abstractmethod
    def count_rows(self, queue: str) -> QueueCounts:
        """Count a queue's message rows, and read its cumulative totals (published, acked etc.).

        One SQL statement does both, so the figures are consistent.
        """

    def count_short(self, _queues: Sequence[str], /) -> list[QueueCounts]:
        """See `MessageCounter.count_short`. It saves nothing on a database without a server."""
        return []

    @abstractmethod
    def estimate_rows(self, queue: str) -> QueueCounts:
        """Like `count_rows`, with the query of `sql_codec.estimate_sql`."""

    @abstractmethod
    def find_damaged(self) -> list[str]:
        """Return queues with messages that the triggers have not recorded, without counting any.

        In a store with many backlogs, each call checks the next few queues.
        """

    @abstractmethod
    def rebuild_counts(self, queue: str) -> None:
        """Derive all that the triggers maintain from the queue's messages again."""

    @abstractmethod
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
        """Insert the messages, and save the result under `op` with `suffix` appended."""

    @abstractmethod
    def _bulk_step(
        self,
        transfer: MessageTransfer,
        limit: int,
        cursor: str | None,
        only: Sequence[MessageKey] = (),
    ) -> str:
        """Run one step of a move, redrive or purge, limited to the messages `only` if given."""

    @abstractmethod
    def _pick(self, transfer: MessageTransfer, message: str) -> str:
        """Move or delete the message with the id `message`."""

    @abstractmethod
    def _run(self, sql: str, *params: str | int) -> Sequence[Sequence[Any]]:
        """Run a statement with the parameters $1, $2 and so on, and return its rows."""

    def _write(self, sql: str, *params: str | int) -> None:
        """Like `_run`, for a statement that changes rows."""
        self._run(sql, *params)

    def _read_queue(
        self, queue: Declaration, sql: str, *params: str | int
    ) -> Sequence[Sequence[Any]]:
        """Run a query whose parameter $1 is the queue's name."""
        return self._run(sql, queue.name, *params)
