"""Sends batches of statements on one PostgreSQL connection, in libpq's pipeline mode.

See "Pipeline Mode" in the PostgreSQL manual. A batch is some statements followed by the protocol's
Sync message. It takes one round trip and, outside a transaction, runs as one transaction. A batch
may be sent before the previous one is done, so a caller that does not need the result yet does not
wait. Results arrive in order.

A batch that is its own transaction runs at READ COMMITTED, which Concord's SQL relies on, whatever
the session's default is. It is also guarded against the loss of its client (see `lost_sessions`).
"""

import itertools
import math
import select
from collections import deque
from collections.abc import Container, Sequence
from dataclasses import dataclass, field
from typing import Any

import psycopg
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.transaction import TransactionManagementError
from psycopg.adapt import PyFormat, Transformer
from psycopg.pq import ExecStatus, TransactionStatus
from psycopg.pq.abc import PGresult

from coordination.connections import psycopg_patches, sqlstates
from coordination.connections.django_db import isolation, lost_sessions, patches
from coordination.connections.django_db.connection_state import Proceed
from coordination.connections.django_db.errors import ConnectionLost, discard, translate_error
from coordination.connections.django_db.lifecycle import is_pooled
from coordination.connections.django_db.polling import poll_until
from coordination.connections.statements import AdaptContext, Statement, bind
from coordination.exceptions import CoordinationError
from coordination.runtime import clock, deadlines

PREPARED_MAX = 100
"""The most statements that are prepared on one connection."""

IN_BLOCK = (TransactionStatus.INTRANS, TransactionStatus.INERROR)
STANDALONE = ("COMMIT PREPARED", "ROLLBACK PREPARED")
"""Commands that PostgreSQL rejects after another statement in the same transaction."""

REACH_TABLES = """
CASE WHEN to_regclass('concord_witness') IS NULL THEN set_config('search_path', NULL, true) END"""
"""An SQL expression that resets for one transaction a `search_path` that hides Concord's tables."""

PreparedKey = tuple[bytes, tuple[int, ...]]
"""The identity of a prepared statement: its text and its parameter types."""


@dataclass(frozen=True, slots=True)
class StatementResult:
    """The rows and the command tag of one statement."""

    rows: list[tuple[Any, ...]]
    status: str


@dataclass(slots=True, kw_only=True, eq=False)
class StatementBatch:
    """Statements that were sent together, and their results once these have arrived."""

    deadline: float
    """When the batch times out, in monotonic seconds."""
    pipeline: Pipeline | None = None
    is_done: bool = False
    error: Exception | None = None
    results: list[StatementResult] = field(default_factory=list)
    expected: deque[bool | None] = field(default_factory=deque)
    """The kind of each result that is still to arrive, in order.

    True stands for one of the caller's statements, False for a statement that the pipeline added,
    and None for the query of the session's default isolation level.
    """
    preparing: list[PreparedKey] = field(default_factory=list)

    def fail(self, error: Exception) -> None:
        """Mark the batch as done, with an error. An earlier error takes precedence."""
        self.error = self.error or error
        self.is_done = True

    def replies(self) -> list[StatementResult]:
        """Return the result of each statement in order, or raise the batch's error if it failed.

        `database.run` documents the possible errors.
        """
        if self.error is not None:
            raise self.error
        return self.results


_SET_UP: PreparedKey = (
    lost_sessions.marked(f"SELECT set_config('lock_timeout', $1, true), {REACH_TABLES}".encode()),
    (psycopg.postgres.types["text"].oid,),
)
"""`lost_sessions.limit_lock_waits` with a parameter, so that it can be prepared, and the path."""


class Pipeline:
    """Sends batches of statements on one PostgreSQL connection, in libpq's pipeline mode.

    It tracks the batches that still await results, and the connection's prepared statements.
    """

    def __init__(self, raw: psycopg.Connection[Any]) -> None:
        self.raw = raw
        self.alias = psycopg_patches.alias_of(raw)
        self.has_unsent_data = False
        self._pgconn = raw.pgconn
        self._transformer = Transformer(AdaptContext(raw))
        self.deadline = math.inf
        """The earliest deadline of the pending batches, in monotonic seconds."""
        self.socket = self._pgconn.socket
        self._pending: deque[StatementBatch] = deque()
        self._in_block = False
        self._prepared: dict[PreparedKey, bytes] = {}
        self._numbers = itertools.count()
        # Set only while a batch is pending. A permanent reference cycle with Django's wrapper would
        # keep a finished thread's connection open until the next garbage collection.
        self._connection: BaseDatabaseWrapper | None = None

    def send(
        self,
        connection: BaseDatabaseWrapper,
        statements: Sequence[Statement],
        *,
        deadline: float,
        own_transaction: bool,
    ) -> StatementBatch:
        """Send the statements as one batch, and return the batch without waiting for the results.

        If autocommit is off and no transaction has begun yet, BEGIN is sent first, as psycopg would
        do. With `own_transaction`, BEGIN is left out, so the batch commits by itself. In that case,
        TransactionManagementError is raised if the server already has a transaction open, because
        that transaction could roll the statements back.
        """
        queries = [self._query(statement) for statement in statements]
        if self._pending and self._in_block:
            # The transaction's status is known only after its earlier statements are done.
            wait(self._pending[-1])
        if own_transaction and not self._pending and self._pgconn.transaction_status in IN_BLOCK:
            raise TransactionManagementError(
                "This statement needs its own transaction, but a transaction is already open on "
                f"database {connection.alias!r}. Make the call outside atomic()."
            )
        batch = StatementBatch(deadline=deadline, pipeline=self)
        self._connection = connection
        try:
            self._pending.append(batch)
            self.deadline = min(self.deadline, deadline)
            begins = self._enter(connection) and not own_transaction and not self.raw.autocommit
            self._in_block = self._in_block or begins
            if begins:
                batch.expected.append(False)
                begin = psycopg_patches.begin_command(self.raw)
                self._pgconn.send_query_params(begin.encode(), None)
            elif not self._in_block and statements and not statements[0].sql.startswith(STANDALONE):
                self._set_up_transaction(batch, connection.alias)
            for (text, types), values in queries:
                sql = text if self._in_block else lost_sessions.marked(text)
                self._send(batch, (sql, types), values)
            self._pgconn.pipeline_sync()
            self.has_unsent_data = self._pgconn.flush() != 0
        except psycopg.Error as error:
            self.abort(error)
        except BaseException as error:  # raised by a signal handler, so the state is unknown
            self.abort(error)
            raise
        return batch

    def pump(self) -> None:
        """Send and receive as much as is possible without blocking."""
        try:
            pgconn = self._pgconn
            self.has_unsent_data = pgconn.flush() != 0
            pgconn.consume_input()
            while self._pending and not pgconn.is_busy():
                if (result := pgconn.get_result()) is not None:
                    self._handle_result(result)
        except psycopg.Error as error:
            self.abort(error)
        except BaseException as error:  # raised by a signal handler, so the state is unknown
            self.abort(error)
            raise

    def drain_first(self, proceed: Proceed, _connection: BaseDatabaseWrapper) -> None:
        """Wait for all pending batches, because Django's cursors fail in pipeline mode."""
        self.drain()
        proceed()

    def drain(self) -> None:
        """Wait for all pending batches. If they fail, the connection is closed and not reopened."""
        if (connection := self._connection) is None:
            return
        if connection.connection is not self.raw or self.raw.closed:
            self.abort(psycopg.OperationalError("the connection was closed"))
        elif self._pending:
            wait(self._pending[-1])

    def abort(self, error: BaseException) -> None:
        """Close the connection and fail all pending batches."""
        connection = self._connection
        assert connection is not None
        lost = ConnectionLost(
            f"connection to {connection.alias!r} lost: {error}", store=connection.alias
        )
        lost.__cause__ = error
        if connection.connection is self.raw:
            discard(connection)
        self._fail_pending(lost)

    def close(self, proceed: Proceed, connection: BaseDatabaseWrapper) -> None:
        """Wait for all pending batches first if there is a pool, which discards a busy session."""
        if self._pending and not self.raw.closed and is_pooled(connection):
            wait(self._pending[-1])
        proceed()

    def _set_up_transaction(self, batch: StatementBatch, using: str) -> None:
        """Send the statements that precede a batch which is its own transaction."""
        if not (is_default := isolation.default_is_read_committed(self.raw)):
            batch.expected.append(False)
            self._pgconn.send_query_params(isolation.SET_READ_COMMITTED.encode(), None)
        if is_default is None:
            batch.expected.append(None)
            self._pgconn.send_query_params(isolation.SHOW_DEFAULT.encode(), None)
        left_ms = max(0, int((deadlines.cap(batch.deadline) - clock.monotonic()) * 1000))
        limit = b"%d" % lost_sessions.lock_timeout_ms(left_ms)
        self._send(batch, _SET_UP, [limit], keeps_result=False)
        for sql in lost_sessions.end_if_due(using):
            batch.expected.append(False)
            self._pgconn.send_query_params(lost_sessions.marked(sql.encode()), None)

    def _enter(self, connection: BaseDatabaseWrapper) -> bool:
        """Enter pipeline mode. Return whether the next batch will start outside a transaction."""
        if len(self._pending) > 1:
            return True
        self._in_block = self._pgconn.transaction_status != TransactionStatus.IDLE
        patches.state_of(connection).pending = self
        self._pgconn.enter_pipeline_mode()
        return not self._in_block

    def _query(self, statement: Statement) -> tuple[PreparedKey, Sequence[Any] | None]:
        text, params = bind(statement.sql, statement.params)
        if not params:
            return (text, ()), None
        values = self._transformer.dump_sequence(params, (PyFormat.TEXT,) * len(params))
        return (text, self._transformer.types or ()), values

    def _send(
        self,
        batch: StatementBatch,
        query: PreparedKey,
        values: Sequence[Any] | None,
        *,
        keeps_result: bool = True,
    ) -> None:
        """Queue one statement."""
        if values is None or self.raw.prepare_threshold is None:
            self._pgconn.send_query_params(query[0], values, query[1])
        elif query in self._prepared:
            self._pgconn.send_query_prepared(self._prepared[query], values)
        elif len(self._prepared) < PREPARED_MAX:
            name = self._prepared[query] = b"concord_%d" % next(self._numbers)
            batch.preparing.append(query)
            batch.expected.append(False)
            self._pgconn.send_prepare(name, *query)
            self._pgconn.send_query_prepared(name, values)
        else:
            self._pgconn.send_query_params(query[0], values, query[1])
        batch.expected.append(keeps_result)

    def _handle_result(self, result: PGresult) -> None:
        batch, status = self._pending[0], result.status
        if status == ExecStatus.PIPELINE_SYNC:
            self._pending.popleft()
            batch.is_done = True
            if self._pending:
                self.deadline = min(each.deadline for each in self._pending)
            else:
                self._pgconn.exit_pipeline_mode()
                self._fail_pending(None)
        elif status == ExecStatus.FATAL_ERROR:
            self._handle_error(batch, result)
        elif batch.error is None:
            expected = batch.expected.popleft()
            if expected is None:
                isolation.remember_default(self.raw, self._read_result(result, status).rows[0][0])
            elif expected:
                batch.results.append(self._read_result(result, status))

    def _handle_error(self, batch: StatementBatch, result: PGresult) -> None:
        connection = self._connection
        assert connection is not None
        error = psycopg.errors.error_from_result(result, encoding="utf-8")
        for query in batch.preparing:
            self._prepared.pop(query, None)  # after the error, the server skipped preparing it
        if error.sqlstate in sqlstates.STALE_PREPARED_STATEMENT:
            self._prepared.clear()
        elif error.sqlstate == sqlstates.SERIALIZATION_FAILURE:
            isolation.forget_default(self.raw)
        translated = translate_error(error, connection=connection)
        translated.__cause__ = error
        if isinstance(translated, CoordinationError):
            self._fail_pending(translated)
        elif batch.error is None:
            batch.error = translated

    def _fail_pending(self, lost: CoordinationError | None) -> None:
        while self._pending:
            assert lost is not None
            self._pending.popleft().fail(lost)
        self.deadline = math.inf
        if self._connection is not None:
            state = patches.state_of(self._connection)
            if state.pending is self:
                state.pending = None
            if lost is not None and state.member is not None:
                state.member.note_error(lost)
            self._connection = None

    def _read_result(self, result: PGresult, status: int) -> StatementResult:
        rows: list[tuple[Any, ...]] = []
        if status == ExecStatus.TUPLES_OK and (count := result.ntuples):
            self._transformer.set_pgresult(result)
            rows = self._transformer.load_rows(0, count, tuple)
        return StatementResult(rows, (result.command_status or b"").decode())


def wait(*batches: StatementBatch) -> None:
    """Wait until each batch is done or past its deadline. The batches may use several connections.

    The current call's deadline applies too. A reply that has arrived is read, however late.

    psycopg's own wait function is not used: it handles only one connection, has no deadline and
    costs 100 µs more per statement.
    """
    poll = select.poll()
    waiting: dict[int, StatementBatch] = {}
    aliases = []
    for batch in batches:
        if not batch.is_done and (pipeline := batch.pipeline) is not None:
            # Of several batches on one connection, wait for the last: it finishes after the others.
            waiting[pipeline.socket] = batch
            aliases.append(pipeline.alias)
            poll.register(pipeline.socket, _events(pipeline))
    while waiting:
        deadline = deadlines.cap(math.inf)
        for batch in waiting.values():
            if batch.pipeline is not None and batch.pipeline.deadline < deadline:
                deadline = batch.pipeline.deadline
        ready = dict(poll_until(poll, deadline, aliases))
        for socket in ready:
            batch = waiting[socket]
            assert batch.pipeline is not None
            batch.pipeline.pump()
            if batch.is_done:
                poll.unregister(socket)
                del waiting[socket]
            else:
                poll.modify(socket, _events(batch.pipeline))
        if waiting and clock.monotonic() >= deadline:
            _expire(waiting, ready, poll)


def finishes_by(batch: StatementBatch, until: float) -> bool:
    """Wait until the monotonic time `until` at most, and return whether the batch is done.

    Unlike `wait`, this leaves an unfinished batch pending.
    """
    while not batch.is_done and (pipeline := batch.pipeline) is not None:
        poll = select.poll()
        poll.register(pipeline.socket, _events(pipeline))
        if not poll_until(poll, until):
            break
        pipeline.pump()
    return batch.is_done


def _events(pipeline: Pipeline) -> int:
    return select.POLLIN | (select.POLLOUT if pipeline.has_unsent_data else 0)


def _expire(waiting: dict[int, StatementBatch], ready: Container[int], poll: select.poll) -> None:
    """Fail the overdue batches, except on `ready` sockets, which may have more of the reply."""
    now = clock.monotonic()
    for socket, batch in list(waiting.items()):
        pipeline = batch.pipeline
        if socket not in ready and pipeline is not None and deadlines.cap(pipeline.deadline) <= now:
            poll.unregister(socket)
            del waiting[socket]
            pipeline.abort(
                psycopg.OperationalError("the database sent no answer within the deadline")
            )
