"""One of Concord's own PostgreSQL connections: autocommit, one statement at a time, with deadlines.

Django's connection is not used, because a lock must not be part of the caller's transaction.
Statements go directly through libpq, because neither Django nor psycopg times out on a frozen
server. Every statement runs at READ COMMITTED, overrides `synchronous_commit = off`, and is guarded
against the loss of its client (see `lost_sessions`).
"""

import math
import os
import secrets
import select
import weakref
from collections.abc import Iterator, Sequence
from typing import Any

import psycopg
from psycopg import pq
from psycopg.adapt import Transformer
from psycopg.pq import ConnStatus, DiagnosticField, ExecStatus, TransactionStatus

from coordination.connections import sqlstates
from coordination.connections.database_errors import NO_ANSWER, ends_session
from coordination.connections.django_db import isolation, lost_sessions
from coordination.connections.django_db.application_name import NAME_TRANSACTION
from coordination.connections.django_db.connecting import Host, one_line
from coordination.connections.django_db.durability import MAKE_DURABLE
from coordination.connections.django_db.errors import StatementError
from coordination.connections.django_db.polling import poll_until
from coordination.connections.postgresql.index_hint import PlannerSettings
from coordination.connections.postgresql.session import DEADLINE_MS, ConnectFailed, open_session
from coordination.connections.statements import Row
from coordination.runtime import clock

PREPARED_MAX = 100
_FAILED = (ExecStatus.FATAL_ERROR, ExecStatus.BAD_RESPONSE, ExecStatus.NONFATAL_ERROR)


class PostgreSQLConnectionLost(Exception):
    """The connection was refused or broke, or the server did not respond by the deadline."""


class PostgreSQLConnection:
    """A connection that runs one statement at a time. Parameters are text."""

    def __init__(
        self, alias: str, until: float, *, preferred: Sequence[Host] = (), prepares: bool = True
    ) -> None:
        """Connect by `until`, in monotonic seconds, or raise PostgreSQLConnectionLost.

        Args:
            preferred: the order in which to try the servers, if HOST names several.
            prepares: False disables named prepared statements, even if the settings allow them.
        """
        self._aliases = (alias,)
        try:
            session = open_session(alias, until, preferred=preferred)
        except ConnectFailed as error:
            raise PostgreSQLConnectionLost(str(error)) from error
        self.hosts = session.hosts
        """The servers that HOST names, with the connected server first."""
        self._alias = alias
        self._pgconn = session.pgconn
        self._pid = os.getpid()
        self._prepares = prepares and session.prepares
        self._prepared: dict[bytes, bytes] = {}
        self._transformer = Transformer(session.adapters)
        self._last: pq.abc.PGresult | None = None
        self.is_unsent = False
        """Whether part of the current statement is still waiting to be written."""
        self._poll = select.poll()
        self._poll.register(self._pgconn.socket, select.POLLIN)
        self.behind_pooler = session.behind_pooler
        self._planner = PlannerSettings(behind_pooler=self.behind_pooler)
        self.keeper: weakref.ref[Any] | None = None
        """The `KeptSession` that has last kept this connection's session."""
        self.is_closed = False

    def usable(self) -> bool:
        """Return whether the connection is idle and has nothing to read, not even an EOF."""
        idle = self._pgconn.transaction_status == TransactionStatus.IDLE
        return idle and not self._poll.poll(0)

    def run(
        self,
        sql: bytes,
        params: Sequence[bytes | None],
        until: float,
        lock_wait_ms: float = math.inf,
    ) -> list[Row]:
        """Run one statement as its own transaction, and return its rows.

        `lock_wait_ms` ends waits for locks before `until`.

        Raises StatementError (not applied) or PostgreSQLConnectionLost (outcome unknown).
        """
        try:
            return self._run(sql, params, until, lock_wait_ms)
        except StatementError as error:
            if (
                error.sqlstate not in sqlstates.STALE_PREPARED_STATEMENT
                or sql not in self._prepared
            ):
                raise
        # After DISCARD or a schema change, the statement did not run and must be prepared again.
        self._prepared.clear()
        return self._run(sql, params, until, lock_wait_ms)

    def begin(self, sql: bytes, params: Sequence[bytes | None]) -> bool:
        """Send one statement without waiting, and return True. Call `advance` to read its rows.

        Return False, and send nothing, if the statement must first be prepared on this connection.
        Raises PostgreSQLConnectionLost.
        """
        name = self._prepared.get(sql)
        if self._prepares and name is None:
            return False
        try:
            self._send(sql, name, params, DEADLINE_MS)
            self.is_unsent = bool(self._pgconn.flush())
        except psycopg.Error as error:
            self.close()
            raise PostgreSQLConnectionLost(one_line(error)) from error
        return True

    def advance(self) -> list[Row] | None:
        """Return the rows of the statement that `begin` sent, or None if they have not all arrived.

        Never blocks. Raises StatementError (not applied) or PostgreSQLConnectionLost (outcome
        unknown).
        """
        pgconn = self._pgconn
        try:
            pgconn.consume_input()
            self.is_unsent = bool(pgconn.flush())
            result = None if self.is_unsent else self._result()
        except psycopg.Error as error:
            self.close()
            raise PostgreSQLConnectionLost(one_line(error)) from error
        return None if result is None else self._rows(result)

    def fileno(self) -> int:
        """Return the socket's file descriptor."""
        return self._pgconn.socket

    def notifications(self, until: float) -> Iterator[str]:
        """Yield the payloads of received notifications, waiting for the first one until `until`.

        Raises PostgreSQLConnectionLost if the connection breaks.
        """
        pgconn = self._pgconn
        try:
            # A notification may have arrived together with the reply to a statement.
            notification = pgconn.notifies()
            if notification is None and poll_until(self._poll, until):
                pgconn.consume_input()
                notification = pgconn.notifies()
            while notification is not None:
                yield notification.extra.decode()
                notification = pgconn.notifies()
        except psycopg.Error as error:
            raise PostgreSQLConnectionLost(one_line(error)) from error

    def close(self) -> None:
        """Stop using the connection, and end its session unless a `KeptSession` keeps it."""
        self.is_closed = True
        keeper = None if self.keeper is None else self.keeper()
        is_kept = keeper is not None and keeper.connection is self
        # A forked child must not end its parent's session.
        if not is_kept and self._pid == os.getpid():
            self._pgconn.finish()

    def abandon(self) -> None:
        """Close the inherited socket in a forked child, without sending anything to the server."""
        if self._pgconn.status == ConnStatus.OK:
            os.close(self._pgconn.socket)  # psycopg compares pids, and sends no Terminate here

    def _run(
        self, sql: bytes, params: Sequence[bytes | None], until: float, lock_wait_ms: float
    ) -> list[Row]:
        try:
            name = self._prepare(sql, until) if self._prepares else None
            left_ms = min(lock_wait_ms, (until - clock.monotonic()) * 1000)
            self._send(sql, name, params, max(0, int(left_ms)))
            return self._rows(self._wait_for_result(until))
        except psycopg.Error as error:
            self.close()
            raise PostgreSQLConnectionLost(one_line(error)) from error

    def _send(
        self, sql: bytes, name: bytes | None, params: Sequence[bytes | None], left_ms: int
    ) -> None:
        pgconn, setup = self._pgconn, lost_sessions.end_if_due(self._alias)
        if self.behind_pooler:
            limit = lost_sessions.limit_lock_waits(left_ms)
            setup.append(f"{limit}, {MAKE_DURABLE}, {NAME_TRANSACTION}")
        elif left_ms > DEADLINE_MS:
            setup.append(lost_sessions.limit_lock_waits(left_ms))
        setup += self._planner.setup_for(sql)
        if setup:
            # Until the sync, all statements are one transaction, also behind a pooler.
            pgconn.enter_pipeline_mode()
            if self.behind_pooler:
                pgconn.send_query_params(isolation.SET_READ_COMMITTED.encode(), None)
            for each in setup:
                pgconn.send_query_params(lost_sessions.marked(each.encode()), None)
        if name is None:
            pgconn.send_query_params(lost_sessions.marked(sql), list(params))
        else:
            pgconn.send_query_prepared(name, params)
        if setup:
            pgconn.pipeline_sync()

    def _prepare(self, sql: bytes, until: float) -> bytes | None:
        name = self._prepared.get(sql)
        if name is None and len(self._prepared) < PREPARED_MAX:
            # A random name cannot refer to another client's statement, even behind a pooler.
            name = f"concord_{secrets.token_hex(8)}".encode()
            self._pgconn.send_prepare(name, lost_sessions.marked(sql))
            self._wait_for_result(until)
            self._prepared[sql] = name
        return name

    def _rows(self, result: pq.abc.PGresult) -> list[Row]:
        self._planner.confirm()
        if not result.ntuples:
            return []
        self._transformer.set_pgresult(result)
        rows: list[Row] = self._transformer.load_rows(0, result.ntuples, tuple)
        self._transformer.set_pgresult(None)  # or an idle connection would keep a large result
        return rows

    def _result(self) -> pq.abc.PGresult | None:
        """Return the result of the last statement if it is complete, else None. Never blocks."""
        pgconn = self._pgconn
        while not pgconn.is_busy():
            result = pgconn.get_result()
            if result is None and pgconn.pipeline_status and pgconn.status == ConnStatus.OK:
                continue  # between two statements
            if result is None or result.status == ExecStatus.PIPELINE_SYNC:
                if result is not None:
                    pgconn.exit_pipeline_mode()
                last, self._last = self._last, None
                if last is None:
                    raise PostgreSQLConnectionLost("the statement returned no result")
                return _checked(last)
            if result.status != ExecStatus.PIPELINE_ABORTED:
                self._last = result
        return None

    def _wait_for_result(self, until: float) -> pq.abc.PGresult:
        """Wait for the result of the last statement, and return it."""
        pgconn = self._pgconn
        while True:
            unsent = pgconn.flush()
            if not unsent and (result := self._result()) is not None:
                return result
            poll = self._poll
            if unsent:
                poll = select.poll()
                poll.register(pgconn.socket, select.POLLIN | select.POLLOUT)
            if not poll_until(poll, until, self._aliases):
                self.close()
                raise PostgreSQLConnectionLost(NO_ANSWER)
            pgconn.consume_input()


def _checked(result: pq.abc.PGresult) -> pq.abc.PGresult:
    if result.status in _FAILED:
        raw_message = result.error_field(DiagnosticField.MESSAGE_PRIMARY) or result.error_message
        message = raw_message.decode(errors="replace")
        sqlstate = (result.error_field(DiagnosticField.SQLSTATE) or b"").decode()
        if not sqlstate or ends_session(psycopg.errors.error_from_result(result)):
            raise psycopg.OperationalError(message)
        raise StatementError(message, sqlstate=sqlstate)
    return result
