"""One PostgreSQL connection of our own in autocommit: a statement at a time, each with a deadline.

Once open, it is libpq's without Django and without psycopg's connection: neither has a deadline for
a server that is stopped, and a lock must not be part of the caller's transaction. Every statement
runs at READ COMMITTED.
"""

import itertools
import os
import select
from collections.abc import Iterator, Sequence

import psycopg
from psycopg import pq
from psycopg.pq import ConnStatus, DiagnosticField, ExecStatus, TransactionStatus

from coordination import clock
from coordination.connections.database_errors import CONNECTION_FAILURES, StatementRefused
from coordination.connections.pipeline import FORGOTTEN
from coordination.connections.postgresql_session import ConnectFailed, Host, one_line, open_session

PREPARED_MAX = 100
READ_COMMITTED = b"SET transaction_isolation = 'read committed'"
"""For the current transaction. SET TRANSACTION would log a warning where there is no BEGIN."""
_FAILED = (ExecStatus.FATAL_ERROR, ExecStatus.BAD_RESPONSE, ExecStatus.NONFATAL_ERROR)

Row = tuple[str | None, ...]


class WireLost(Exception):
    """The connection cannot be used: refused, cut, or silent until the deadline."""


class Wire:
    """One connection with at most one statement under way. Values go and come as text."""

    def __init__(
        self, alias: str, until: float, *, preferred: Sequence[Host] = (), prepares: bool = True
    ) -> None:
        """Connect. Raises WireLost when that is not done at `until`, monotonic seconds.

        Args:
            preferred: the order in which to try the servers, where HOST names several.
            prepares: False to prepare no statement by name, whatever the settings allow.
        """
        try:
            session = open_session(alias, until, preferred=preferred)
        except ConnectFailed as error:
            raise WireLost(str(error)) from error
        self.used_at = clock.monotonic()
        self.hosts = session.hosts
        """The server that it leads to, and then the others."""
        self._pgconn = session.pgconn
        self._pid = os.getpid()
        self._prepares = prepares and session.prepares
        self._prepared: dict[bytes, bytes] = {}
        self._numbers = itertools.count()
        self._last: pq.abc.PGresult | None = None
        self.is_unsent = False
        """Whether some of what was begun waits for room to be written."""
        self._poll = select.poll()
        self._poll.register(self._pgconn.socket, select.POLLIN)
        self._pipelined = session.behind_pooler
        if self._pipelined:
            self._pgconn.enter_pipeline_mode()

    def usable(self) -> bool:
        """Tell whether the idle connection is open and clean: a silent one has no event."""
        idle = self._pgconn.transaction_status == TransactionStatus.IDLE
        return idle and not self._poll.poll(0)

    def run(self, sql: bytes, params: Sequence[bytes | None], until: float) -> list[Row]:
        """Run one statement, as a transaction of its own; its rows.

        Raises StatementRefused (nothing took effect), or WireLost: then nothing is known of it.
        """
        try:
            return self._run(sql, params, until)
        except StatementRefused as refusal:
            if refusal.sqlstate not in FORGOTTEN or sql not in self._prepared:
                raise
        # DISCARD, or a table has changed: it did not run, and is prepared anew.
        self._prepared.clear()
        return self._run(sql, params, until)

    def begin(self, sql: bytes, params: Sequence[bytes | None]) -> bool:
        """Send one statement without waiting, and tell so: `advance` takes its rows.

        Not one that is prepared by name and was not yet. Raises WireLost.
        """
        name = self._prepared.get(sql)
        if self._prepares and name is None:
            return False
        try:
            self._send(sql, name, params)
            self.is_unsent = bool(self._pgconn.flush())
        except psycopg.Error as error:
            self.close()
            raise WireLost(one_line(error)) from error
        return True

    def advance(self) -> list[Row] | None:
        """The rows of what was begun, once all have come; never waits. Raises as `run`."""
        pgconn = self._pgconn
        try:
            pgconn.consume_input()
            self.is_unsent = bool(pgconn.flush())
            result = None if self.is_unsent else self._result()
        except psycopg.Error as error:
            self.close()
            raise WireLost(one_line(error)) from error
        return None if result is None else _rows(result)

    def fileno(self) -> int:
        """The socket's."""
        return self._pgconn.socket

    def heard(self, until: float) -> Iterator[str]:
        """What notifications say that have come, waiting for the first of them.

        Raises WireLost when the connection is cut.
        """
        pgconn = self._pgconn
        try:
            # One may have come together with the answer to a statement.
            notice = pgconn.notifies()
            if notice is None and self._poll.poll(_left_ms(until)):
                pgconn.consume_input()
                notice = pgconn.notifies()
            while notice is not None:
                yield notice.extra.decode()
                notice = pgconn.notifies()
        except psycopg.Error as error:
            raise WireLost(one_line(error)) from error

    def close(self) -> None:
        """End the connection; harmless when it has ended."""
        if self._pid == os.getpid():  # or a child would end the session of its parent
            self._pgconn.finish()

    def abandon(self) -> None:
        """In a forked child: let go of the parent's socket without a word to the server."""
        if self._pgconn.status == ConnStatus.OK:
            os.close(self._pgconn.socket)  # psycopg compares pids and does not say goodbye

    def _run(self, sql: bytes, params: Sequence[bytes | None], until: float) -> list[Row]:
        try:
            self._send(sql, self._name(sql, until) if self._prepares else None, params)
            return _rows(self._answer(until))
        except psycopg.Error as error:
            self.close()
            raise WireLost(one_line(error)) from error

    def _send(self, sql: bytes, name: bytes | None, params: Sequence[bytes | None]) -> None:
        pgconn = self._pgconn
        if self._pipelined:
            # Up to the sync both statements are one transaction, on one connection of the pooler.
            pgconn.send_query_params(READ_COMMITTED, None)
        if name is None:
            pgconn.send_query_params(sql, params)
        else:
            pgconn.send_query_prepared(name, params)
        if self._pipelined:
            pgconn.pipeline_sync()

    def _name(self, sql: bytes, until: float) -> bytes | None:
        name = self._prepared.get(sql)
        if name is None and len(self._prepared) < PREPARED_MAX:
            name = b"concord_lock_%d" % next(self._numbers)
            self._pgconn.send_prepare(name, sql)
            if self._pipelined:
                self._pgconn.pipeline_sync()
            self._answer(until)
            self._prepared[sql] = name
        return name

    def _result(self) -> pq.abc.PGresult | None:
        """Return the result of the last statement once it is complete; never waits."""
        pgconn = self._pgconn
        while not pgconn.is_busy():
            result = pgconn.get_result()
            if result is None and self._pipelined and pgconn.status == ConnStatus.OK:
                continue  # between two statements
            if result is None or result.status == ExecStatus.PIPELINE_SYNC:
                last, self._last = self._last, None
                if last is None:
                    raise WireLost("no result")
                return _checked(last)
            if result.status != ExecStatus.PIPELINE_ABORTED:
                self._last = result
        return None

    def _answer(self, until: float) -> pq.abc.PGresult:
        """The result of what was sent last."""
        pgconn = self._pgconn
        while True:
            unsent = pgconn.flush()
            if not unsent and (result := self._result()) is not None:
                return result
            poll = self._poll
            if unsent:
                poll = select.poll()
                poll.register(pgconn.socket, select.POLLIN | select.POLLOUT)
            if not poll.poll(_left_ms(until)):
                self.close()
                raise WireLost("no answer in time")
            pgconn.consume_input()


def _checked(result: pq.abc.PGresult) -> pq.abc.PGresult:
    if result.status in _FAILED:
        said = result.error_field(DiagnosticField.MESSAGE_PRIMARY) or result.error_message
        message = said.decode(errors="replace")
        sqlstate = (result.error_field(DiagnosticField.SQLSTATE) or b"").decode()
        if not sqlstate or sqlstate.startswith(CONNECTION_FAILURES):
            raise psycopg.OperationalError(message)
        raise StatementRefused(message, sqlstate=sqlstate)
    return result


def _rows(result: pq.abc.PGresult) -> list[Row]:
    columns = range(result.nfields)
    return [
        tuple(
            None if (value := result.get_value(row, column)) is None else value.decode()
            for column in columns
        )
        for row in range(result.ntuples)
    ]


def _left_ms(until: float) -> float:
    return max(0.0, until - clock.monotonic()) * 1000
