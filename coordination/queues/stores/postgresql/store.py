"""The PostgreSQL queue store. Each operation is one SQL function that also records its event.

Publishing inside `atomic()` on the store's database uses Django's connection and joins that
transaction, and so do holds. Every other operation runs on the store's own connections. In the
caller's transaction, a rollback would undo the counting of a delivery attempt, or release a message
that is still being processed. Leases and delays use the server's clock. `functions.sql` describes
the locking.
"""

import json
import math
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import cache, partial
from random import random
from typing import Any

from coordination.connections import per_test_namespace
from coordination.connections.database_errors import ErrorKind, classify
from coordination.connections.django_db import database, row_waits, testcase
from coordination.connections.django_db.database import Statement
from coordination.connections.django_db.row_waits import Subject
from coordination.connections.postgresql import listener
from coordination.connections.postgresql.joined_call import JoinedCall
from coordination.connections.postgresql.pool import (
    CONNECT_MS,
    DEADLINE_MS,
    PostgreSQLPool,
    Value,
)
from coordination.connections.statements import Params, Row, first_value
from coordination.exceptions import CoordinationError, OutcomeUnknown, StoreUnavailable
from coordination.kernel import text_sanitizer
from coordination.kernel.capacity_holds import ActiveHold
from coordination.kernel.settings.values import StoreSettings
from coordination.queues.core import declarations
from coordination.queues.core.message_counts import QueueCounts
from coordination.queues.core.retry_rules import expiry_limit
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
from coordination.queues.stores.expired_leases import log_dead_letters
from coordination.queues.stores.option_resolution import decode_declaration
from coordination.queues.stores.postgresql import publish_calls, reserve_calls
from coordination.queues.stores.postgresql.commit_wakeups import wake_after_commit
from coordination.queues.stores.postgresql.repair import QueueRepair
from coordination.queues.stores.postgresql.reserve_calls import ReserveParams
from coordination.queues.stores.protocol import StaleSnapshot
from coordination.queues.stores.sql_store import MAKE_DUE, MessageTransfer, SqlQueues
from coordination.runtime import clock
from coordination.runtime.retry import retry_if_unknown
from coordination.runtime.shared_calls import SharedCalls
from coordination.runtime.wakeup import Wakeup, WakeupRegistry

POLL_WITHOUT_LISTEN_MS = 250
"""The polling interval while LISTEN is not working."""
WAIT_SHARE = 0.8
"""The fraction of its timeout that a call outside a transaction may wait for other publishers."""
CLEANUP_SHARE = 0.01
"""The fraction of calls that also delete expired rows, and merge totals and counts.

Each cleanup deletes more rows than the calls in between create.
"""
MESSAGES_PER_CLEANUP_SHARE = 10
"""A batch counts as one more call for this many messages, which may be deleted one by one."""
CALLS_PER_CLEANUP_MAX = 500
"""A batch that stands for more calls than this is followed by several cleanups."""

SETTLE = """
SELECT concord_queue_settle(
    p_node => %(node)s, p_queue => %(queue)s, p_op => %(op)s, p_kept_ms => %(result_ttl_ms)s,
    p_dead => %(dead_letter)s, p_receipts => %(receipts)s, p_seqs => %(seqs)s,
    p_ids => %(ids)s, p_verbs => %(actions)s, p_delays => %(delays)s, p_errors => %(errors)s)"""
BULK_STEP = """
SELECT concord_queue_bulk_step(
    p_node => %(node)s, p_queue => %(queue)s, p_op => %(op)s, p_kept_ms => %(result_ttl_ms)s,
    p_limit => %(limit)s, p_last => %(cursor)s, p_died_in => %(dead_letters_of)s,
    p_said => %(metadata)s, p_to => %(to)s, p_bound => %(max_length)s,
    p_wait_ms => %(wait_ms)s, p_only => %(only)s)"""
PICK = """
SELECT concord_queue_pick(
    p_node => %(node)s, p_queue => %(queue)s, p_op => %(op)s, p_kept_ms => %(result_ttl_ms)s,
    p_message => %(message)s, p_died_in => %(dead_letters_of)s, p_said => %(metadata)s,
    p_to => %(to)s, p_bound => %(max_length)s)"""
TRIAL_WRITE = """
INSERT INTO concord_queue_answer (queue_id, op, said, until_us)
SELECT id, %(op)s::text || ' trial', '', concord_now_us() + %(ttl_us)s::bigint
FROM concord_queue WHERE name = %(queue)s
ON CONFLICT (queue_id, op) DO UPDATE SET until_us = excluded.until_us"""
"""Its commit waits for a slow standby, as does an earlier reserve that is not visible yet."""
RECOVER_RESERVE = """
INSERT INTO concord_queue_answer (queue_id, op, said, until_us)
SELECT queue_id, taken_by, string_agg(seq::text, ' '), concord_now_us() + %(ttl_us)s::bigint
FROM concord_queue_message
WHERE queue_id = (SELECT id FROM concord_queue WHERE name = %(queue)s)
    AND stage = 4 AND taken_by = %(op)s
GROUP BY queue_id, taken_by
ON CONFLICT (queue_id, op) DO UPDATE SET until_us = excluded.until_us
RETURNING op"""
WAKE = "SELECT concord_queue_wake_by_name(key, value::int) FROM json_each_text(%s::json)"
CLEANUP = "SELECT concord_queue_tidy()"
LAST_SEQ = """
SELECT coalesce(max(m.seq), 0) FROM concord_queue_message m
WHERE m.queue_id = (SELECT id FROM concord_queue WHERE name = %s)"""
LIST_HOLDS = """
SELECT q.name, h.branch, h.messages FROM concord_queue_hold h
JOIN concord_queue q ON q.id = h.queue_id ORDER BY h.at_us"""
STATS = "SELECT * FROM concord_queue_stats($1, $2)"
_NOW = "concord_now_us()"
_RUNNING_COUNTS = "concord_queue q, concord_queue_depth_rows(q.id) WHERE q.name = {}"
COUNT_ROWS = sql_codec.count_sql(name="$1", now=_NOW, running_counts=_RUNNING_COUNTS.format("$1"))
ESTIMATE = sql_codec.estimate_sql(name="$1", now=_NOW, running_counts=_RUNNING_COUNTS.format("$1"))
SHORT_MESSAGES = 100
_COUNT_GIVEN = sql_codec.count_sql(
    name="given", now=_NOW, running_counts=_RUNNING_COUNTS.format("given"), most=SHORT_MESSAGES
)
COUNT_SHORT = f"""
SELECT given, counted.* FROM json_array_elements_text($1::json) given,
    LATERAL ({_COUNT_GIVEN}) counted WHERE held <= {SHORT_MESSAGES}"""  # noqa: S608
DECLARATIONS = """
SELECT name, declaration FROM concord_queue
WHERE name = ANY (ARRAY(SELECT json_array_elements_text($1::json)))"""
STATS_MANY = "SELECT key, s.* FROM json_each_text($1::json), concord_queue_stats(key, value) s"


class PostgreSQLQueues(SqlQueues):
    """The queues of one PostgreSQL store. `QueueStore` documents the operations."""

    shares_idle_polls = True
    in_json_array = "= ANY (ARRAY(SELECT json_array_elements_text({}::json)))"

    def __init__(self, settings: StoreSettings, *, node: str) -> None:
        super().__init__(settings, default_deadline_ms=DEADLINE_MS)
        limits: Mapping[str, Any] = settings.options
        self._using = settings.using
        self._node = f"{self.alias} {node}"
        self._pool = PostgreSQLPool(
            settings.using, store=self.alias, connect_ms=limits.get("connect_ms", CONNECT_MS)
        )
        self._wakeups = WakeupRegistry()
        self._listener = listener.subscribe(settings.using, self._wakeups, can_poll=True)
        self._idle_polls: dict[str | None, SharedCalls[str, ReserveParams, Row | None]] = {}
        self._repair = QueueRepair(self._rows)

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
        joined = database.in_transaction(self._using)
        wait_ms = self._wait_ms(deadline_ms, joined=joined)
        started = clock.monotonic()
        call = partial(self._call_publish, queue=queue.name, joined=joined, deadline_ms=deadline_ms)
        # `coordination.testing` needs the saved result, which shows that a publish was committed.
        needs_result = suffix or result_ttl_ms != RESULT_TTL_MS or per_test_namespace.current
        if not needs_result and queue.max_length is None and publish_calls.is_plain(batch):
            statements = publish_calls.append(
                batch[0], companion, node=self._node, queue=queue.name, op=op, joined=joined
            )
        else:
            statements = publish_calls.publish(
                batch,
                companion,
                node=self._node,
                queue=queue,
                op=op,
                joined=joined,
                result_ttl_ms=result_ttl_ms,
                suffix=suffix,
                wait_ms=wait_ms,
            )
        saved = self._with_redeclare(lambda: call(statements), queue)
        if companion:
            companion.result = saved
        if saved == "blind":
            raise self._stale_snapshot(
                queue, "has a max_length, and other messages may have been published"
            )
        if joined and saved == "full" and clock.monotonic() - started >= wait_ms / 1000:
            raise row_waits.capacity_error(queue.name, store=self.alias, wait_ms=wait_ms)
        accepted = 0 if saved.partition("\n")[0] in {"paused", "full"} else len(batch)
        if not joined:
            self._sometimes_clean_up(calls=1 + accepted // MESSAGES_PER_CLEANUP_SHARE)
        elif accepted:
            wake_after_commit(self.wake, queue.name, accepted, using=self._using)
        return saved

    def reserve(
        self,
        queue: Declaration,
        *,
        op: str,
        count: int,
        waiter_ttl_ms: int = 0,
        result_ttl_ms: int,
        deadline_ms: int | None = None,
        companion: Companion | None = None,
        is_idle: bool = False,
    ) -> ReserveResult:
        """With `is_idle`, share a statement with the consumers of other idle queues."""
        params: dict[str, Value] = {
            "node": self._node,
            "queue": queue.name,
            "op": op,
            "result_ttl_ms": result_ttl_ms,
            "count": count,
            "visibility_us": queue.visibility_ms * 1000,
            "max_attempts": expiry_limit(queue),
            "dead_letter": queue.dead_letter or "",
            "channel": self._listener.channel,
            "waiter_ttl_us": waiter_ttl_ms * 1000,
        }
        function = companion.function if companion else None
        if companion:
            params["argument"] = companion.argument
        row = self._poll_with_others(function, op, params) if is_idle else None
        if row is None:
            (row,) = self._rows(reserve_calls.for_one(function), params, deadline_ms=deadline_ms)
        if row[0] == "undeclared":
            self.save_declaration(queue)
            (row,) = self._rows(reserve_calls.for_one(function), params, deadline_ms=deadline_ms)
        if companion:
            companion.result = row[4]
        # In a test's transaction, the setting may be that of an earlier call.
        if row[3] and row[3].startswith(f"{op} "):
            log_dead_letters(queue.name, row[3].removeprefix(op).split())
        poll_us, lines = row[1:3]
        messages = sql_codec.decode_reserved(lines, op)
        poll_ms = 0 if messages else math.ceil((poll_us or 0) / 1000)
        return ReserveResult(
            messages,
            poll_ms if self._listener.is_receiving else min(poll_ms, POLL_WITHOUT_LISTEN_MS),
        )

    def _poll_with_others(
        self, companion: str | None, op: str, params: ReserveParams
    ) -> Row | None:
        """Return this call's row of a shared statement, or None if it must run by itself."""
        if testcase.is_open(self._using):
            return None
        if (polls := self._idle_polls.get(companion)) is None:
            polls = SharedCalls(partial(self._poll_all, companion))
            polls = self._idle_polls.setdefault(companion, polls)
        return polls.call(op, params)

    def _poll_all(
        self, companion: str | None, calls: Mapping[str, ReserveParams]
    ) -> Mapping[str, Row | None]:
        if len(calls) == 1:
            ((op, params),) = calls.items()
            return {op: self._rows(reserve_calls.for_one(companion), params)[0]}
        try:
            rows = self._rows(*reserve_calls.for_several(companion, list(calls.values())))
        except StoreUnavailable as error:
            if classify(error) is ErrorKind.UNREACHABLE:
                raise
            return dict.fromkeys(calls)  # One of the queues may be the cause.
        return {row[5]: row for row in rows}

    def recover_reserve(
        self, queue: Declaration, *, op: str, deadline_ms: int | None = None
    ) -> bool:
        params: dict[str, Value] = {"queue": queue.name, "op": op, "ttl_us": RESULT_TTL_MS * 1000}
        self._rows(TRIAL_WRITE, params, deadline_ms=deadline_ms)
        return bool(self._rows(RECOVER_RESERVE, params, deadline_ms=deadline_ms))

    def cancel_wait(self, queue: Declaration, *, op: str) -> None:
        self._rows("SELECT concord_queue_leave(%s, %s)", (queue.name, op))

    def settle(
        self,
        queue: Declaration,
        batch: Sequence[Settlement],
        *,
        op: str,
        result_ttl_ms: int,
        deadline_ms: int | None = None,
        companion: Companion | None = None,
    ) -> list[bool]:
        receipt_batch = sql_codec.ReceiptBatch([each.receipt for each in batch])
        receipts, seqs, ids = receipt_batch.columns
        actions, delays, errors = receipt_batch.encode_actions(batch)
        params = {
            "node": self._node,
            "queue": queue.name,
            "op": op,
            "result_ttl_ms": result_ttl_ms,
            "dead_letter": queue.dead_letter or "",
            "receipts": receipts,
            "seqs": seqs,
            "ids": ids,
            "actions": actions,
            "delays": delays,
            "errors": errors,
        }
        sql = SETTLE
        if companion:
            params["argument"] = companion.argument
            sql += f" FROM {companion.function}(%(argument)s)"
        digits = self._with_redeclare(lambda: self._run_operation(sql, params, deadline_ms), queue)
        # Unless all are acked, each message leaves as many rows to merge as a call does.
        self._sometimes_clean_up(calls=len(batch) if actions else 1)
        return receipt_batch.decode_results(digits)

    def extend(
        self,
        queue: Declaration,
        receipts: Sequence[str],
        *,
        lease_ms: int,
        deadline_ms: int | None = None,
    ) -> list[bool]:
        receipt_batch = sql_codec.ReceiptBatch(receipts)
        params = (self._node, queue.name, lease_ms * 1000, *receipt_batch.columns[:2])
        sql = _function_sql("concord_queue_extend", len(params))
        # No cleanup follows, because it could delay the next renewal.
        digits = self._with_redeclare(
            lambda: first_value(self._rows(sql, params, deadline_ms=deadline_ms, urgent=True)),
            queue,
        )
        return receipt_batch.decode_results(digits)

    @contextmanager
    def wakeup(self, queue: Declaration, op: str) -> Iterator[Wakeup]:
        """Also start the thread that LISTENs for PostgreSQL's notifications."""
        with self._wakeups.register(op) as wakeup:
            self._listener.start()
            yield wakeup

    def last_seq(self, queue: Declaration) -> int:
        """Return the highest sequence number in the queue."""
        return int(first_value(self._rows(LAST_SEQ, [queue.name])))

    def _bulk_step(
        self,
        transfer: MessageTransfer,
        limit: int,
        cursor: str | None,
        only: Sequence[MessageKey] = (),
    ) -> str:
        selection: dict[str, Value] = {
            "limit": limit,
            "cursor": cursor,
            "wait_ms": self._wait_ms(transfer.deadline_ms, joined=False),
            "only": json.dumps(dict(only)) if only else None,
        }
        result = self._transfer(BULK_STEP, transfer, selection)
        self._sometimes_clean_up()
        return result

    def _pick(self, transfer: MessageTransfer, message: str) -> str:
        result = self._transfer(PICK, transfer, {"message": message})
        # A message is deleted only once, and its publisher has done that share of the cleanup.
        was_deleted = transfer.to is None and result == "1"
        if not was_deleted:
            self._sometimes_clean_up()
        return result

    def _transfer(self, sql: str, transfer: MessageTransfer, selection: Mapping[str, Value]) -> str:
        source, to, op, dead_letters_of, metadata, deadline_ms = transfer
        params = {
            "node": self._node,
            "queue": source.name,
            "op": op,
            "result_ttl_ms": RESULT_TTL_MS,
            "dead_letters_of": dead_letters_of or "",
            "metadata": text_sanitizer.storable_json(json.dumps(metadata)),
            "to": "" if to is None else to.name,
            "max_length": None if to is None else to.max_length,
            **selection,
        }
        queues = (source,) if to is None else (source, to)
        return self._with_redeclare(lambda: self._run_operation(sql, params, deadline_ms), *queues)

    def make_due(self, queue: Declaration, ids: Sequence[str]) -> set[str]:
        sql = MAKE_DUE.format(now=_NOW, is_listed=self.in_json_array.format("$2"))
        due = {str(id_) for (id_,) in self._run(sql, queue.name, json.dumps(list(ids)))}
        if due:
            self._rows(WAKE, [json.dumps({queue.name: len(due)})])
        return due

    def pause(
        self, queue: Declaration, *, publishing: bool, consuming: bool, metadata: Mapping[str, str]
    ) -> None:
        encoded = text_sanitizer.storable_json(json.dumps(metadata))
        args = (queue.name, str(publishing).lower(), str(consuming).lower(), encoded)
        self._with_redeclare(lambda: self._call("concord_queue_pause", *args), queue)

    def stats(self, queue: Declaration) -> QueueStats:
        rows = self._run(STATS, queue.name, queue.dead_letter or "")
        if not rows:
            self.save_declaration(queue)
            rows = self._run(STATS, queue.name, queue.dead_letter or "")
        return sql_codec.decode_stats(rows[0], queue, store=self.alias)

    def stats_many(self, names: Sequence[str]) -> list[QueueStats]:
        """See `BatchStatsReader.stats_many`."""
        saved = self._run(DECLARATIONS, json.dumps(list(names)))
        queues = {name: decode_declaration(self.alias, name, text) for name, text in saved}
        dead_letters = {name: queue.dead_letter or "" for name, queue in queues.items()}
        rows = self._run(STATS_MANY, json.dumps(dead_letters))
        return [sql_codec.decode_stats(row, queues[name], store=self.alias) for name, *row in rows]

    def count_rows(self, queue: str) -> QueueCounts:
        """Count a queue's message rows, and read its cumulative totals (published, acked etc.).

        One SQL statement does both, so the figures are consistent.
        """
        return sql_codec.decode_counts(self._run(COUNT_ROWS, queue)[0], queue, store=self.alias)

    def estimate_rows(self, queue: str) -> QueueCounts:
        return sql_codec.decode_counts(self._run(ESTIMATE, queue)[0], queue, store=self.alias)

    def count_short(self, queues: Sequence[str]) -> list[QueueCounts]:
        rows = self._run(COUNT_SHORT, json.dumps(list(queues)))
        return [sql_codec.decode_counts(row, name, store=self.alias) for name, *row in rows]

    def find_damaged(self) -> list[str]:
        return self._repair.inspect()

    def rebuild_counts(self, queue: str) -> None:
        self._repair.rebuild(queue)

    # Holds

    def create_hold(self, queue: Declaration, count: int, *, branch: str) -> str:
        """Reserve capacity for `count` messages, and return "ok", "paused" or "full"."""
        # Not the longer wait of a joined call: the branch must vote before its deadline.
        args = (branch, count, queue.max_length, self._wait_ms(None, joined=False))
        return self._with_redeclare(
            lambda: self._call_joined("concord_queue_create_hold", queue.name, *args), queue
        )

    def consume_hold(self, queue: Declaration, *, branch: str) -> bool:
        """Delete the branch's hold, and return whether it existed."""
        return self._call_joined("concord_queue_consume_hold", queue.name, branch) == "ok"

    def list_holds(self) -> list[ActiveHold]:
        """Return the holds of all queues, oldest first."""
        return [ActiveHold(*row) for row in self._rows(LIST_HOLDS)]

    # Calling the SQL functions

    def _call_joined(self, function: str, queue: str, *args: Value) -> str:
        """Call a function in the caller's transaction if one is open, and otherwise by itself."""
        params = (queue, *args)
        sql = _function_sql(function, len(params))
        if database.in_transaction(self._using):
            return self._run_in_transaction(queue, Statement(sql, params))
        return str(first_value(self._rows(sql, params)))

    def _wait_ms(self, deadline_ms: int | None, *, joined: bool) -> int:
        """Return how long a call whose timeout is `deadline_ms` may wait for other transactions."""
        if joined:
            return row_waits.limit_ms(self.deadline_ms)
        return max(1, int((deadline_ms or self.deadline_ms) * WAIT_SHARE))

    def _with_redeclare(self, call: Any, *queues: Declaration) -> str:
        """Return the result of `call`. If the store reports that a queue does not exist, recreate
        `queues` and call it again.
        """
        result: str = call()
        if result == "undeclared":
            for each in queues:
                self.save_declaration(each)
            result = call()
            if result == "undeclared":
                raise self._stale_snapshot(queues[0], "was declared")
        return result

    def _call(self, function: str, *args: Value, deadline_ms: int | None = None) -> str:
        sql = _function_sql(function, 1 + len(args))
        return self._run_operation(sql, (self._node, *args), deadline_ms)

    def _call_publish(
        self, statements: Sequence[Statement], *, queue: str, joined: bool, deadline_ms: int | None
    ) -> str:
        """Run the statements of `publish_calls`, in the caller's transaction if `joined`."""
        if joined:
            storable = (Statement(each.sql, _storable(each.params)) for each in statements)
            return self._run_in_transaction(queue, *storable)
        (statement,) = statements
        return self._run_operation(statement.sql, statement.params, deadline_ms)

    def _run_operation(self, sql: str, params: Params, deadline_ms: int | None) -> str:
        result: str = first_value(self._rows(sql, params, deadline_ms=deadline_ms))
        return result

    def _sometimes_clean_up(self, calls: int = 1) -> None:
        if random() < CLEANUP_SHARE * calls:  # noqa: S311
            # The call itself succeeded. If the cleanup fails, a later call does it.
            with suppress(CoordinationError):
                for _ in range(math.ceil(calls / CALLS_PER_CLEANUP_MAX)):
                    self._rows(CLEANUP)

    def _run(self, sql: str, *params: str | int) -> list[Row]:
        # The queries that this store shares with SQLite have numbered placeholders.
        named = {str(number): value for number, value in enumerate(params, start=1)}
        return self._rows(re.sub(r"\$(\d+)", r"%(\1)s", sql), named)

    def _rows(
        self, sql: str, params: Params = (), *, deadline_ms: int | None = None, urgent: bool = False
    ) -> list[Row]:
        deadline_ms = deadline_ms or self.deadline_ms
        if testcase.is_open(self._using):
            # The test's messages are never committed, so no other connection sees them.
            return testcase.rows(
                self._using, sql, _storable(params), store=self.alias, deadline_ms=deadline_ms
            )
        return self._pool.rows(sql, params, deadline_ms=deadline_ms, urgent=urgent)

    def _run_in_transaction(self, queue: str, *statements: Statement) -> str:
        """Run statements in the caller's open transaction, and return the last one's result."""
        subject = Subject("Queue", queue)
        call = JoinedCall(self._pool, subject, store=self.alias, deadline_ms=self.deadline_ms)
        return str(first_value(call.run(*statements)))

    def _stale_snapshot(self, queue: Declaration, cause: str) -> StaleSnapshot:
        return StaleSnapshot(
            f"Queue {queue.name!r} {cause} since this transaction on {self._using!r} began, which "
            "a REPEATABLE READ or SERIALIZABLE transaction cannot see. Publish in READ "
            "COMMITTED, or use tx.publish().",
            name=queue.name,
            store=self.alias,
        )

    def wake(self, counts: Mapping[str, int]) -> None:
        """Notify waiting consumers of messages that were committed without a NOTIFY.

        `counts` has the number of messages in each queue. They are published either way, and
        consumers also poll, so this need not wait for the reply.
        """
        encoded = json.dumps(counts)
        with suppress(CoordinationError):
            pending = None if testcase.is_open(self._using) else self._pool.begin(WAKE, [encoded])
            if pending is None:
                self._rows(WAKE, [encoded])
            else:
                pending.abandon()
            # A process that publishes only inside transactions makes no other call that cleans up.
            self._sometimes_clean_up(calls=sum(counts.values()))

    def save_declaration(
        self, queue: Declaration, *, replace: bool = False, deadline_ms: int | None = None
    ) -> Declaration:
        text = text_sanitizer.storable_json(json.dumps(declarations.to_fields(queue)))
        # Retrying is safe: a retry finds the declaration that the first try saved.
        result = retry_if_unknown(
            lambda left_ms: self._call(
                "concord_queue_declare", queue.name, text, str(replace).lower(), deadline_ms=left_ms
            ),
            deadline_ms=deadline_ms or self.deadline_ms,
        )
        current = decode_declaration(self.alias, queue.name, result)
        if current.dead_letter is not None and current.dead_letter == queue.dead_letter:
            # Declare the dead-letter queue now, before the first dead letter arrives.
            try:
                self.save_declaration(declarations.for_dead_letters(current))
            except CoordinationError as error:
                if not replace:
                    raise
                # The new options are already saved.
                raise OutcomeUnknown(str(error), name=queue.name, store=self.alias) from error
        return current


@cache
def _function_sql(function: str, params: int) -> str:
    return f"SELECT {function}({','.join(['%s'] * params)})"


def _storable(params: Params) -> Params:
    if isinstance(params, Mapping):
        return {name: _clean(value) for name, value in params.items()}
    return [_clean(value) for value in params]


def _clean(value: Value) -> Value:
    """Return the value without the NUL and lone surrogate characters that PostgreSQL rejects."""
    if not isinstance(value, str):
        return value
    return text_sanitizer.storable(value)
