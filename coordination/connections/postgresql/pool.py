"""Runs statements outside the caller's transaction, on the process's pool of own connections.

`django_db.database` runs them inside that transaction. Both have `rows()` and `value()`.
"""

import math
import os
from collections.abc import Sequence
from contextlib import closing
from functools import partial
from typing import Any

from django.db import connections

from coordination import runtime
from coordination.connections import database_bans, sqlstates
from coordination.connections.bounded_pool import Loan, PoolExhausted
from coordination.connections.database_errors import ErrorKind, classify
from coordination.connections.django_db.errors import StatementError
from coordination.connections.django_db.polling import NO_TIME_LEFT
from coordination.connections.idle_pool import SILENCE_S
from coordination.connections.postgresql.connection import (
    PostgreSQLConnection,
    PostgreSQLConnectionLost,
)
from coordination.connections.postgresql.kept_session import KeptSession
from coordination.connections.postgresql.process_pool import (
    OPEN_MAX,
    ProcessPool,
    drop_all,
    pool_of,
)
from coordination.connections.postgresql.session import DEADLINE_MS
from coordination.connections.statements import Params, Row, bind, first_value
from coordination.exceptions import InvalidArgument, OutcomeUnknown, StoreUnavailable
from coordination.runtime import clock, deadlines, isolated_run
from coordination.runtime.finalizers import quiet_at_exit
from coordination.runtime.semaphore import SignalSafeSemaphore

SHARE_MAX = 12
"""The most connections that one primitive uses, so that its blocked calls cannot starve others."""
CONNECT_MS = 5_000
TRIES = 3

Value = str | int | None
__all__ = [
    "CONNECT_MS",
    "DEADLINE_MS",
    "OPEN_MAX",
    "PendingStatement",
    "PostgreSQLPool",
    "Row",
    "Value",
    "drop_all",
]


class PostgreSQLPool:
    """One primitive's access to the pool that all share. It owns no connection itself."""

    def __init__(
        self, alias: str, *, store: str, connect_ms: int = CONNECT_MS, rarely_blocks: bool = False
    ) -> None:
        """Connect nothing yet. `store` is the store's alias, for error messages.

        A deadline above `DEADLINE_MS` costs a further statement, which raises the session's
        `lock_timeout`. With `rarely_blocks`, only the retry after a lock timeout sends it.
        """
        if alias not in connections.settings:
            raise InvalidArgument(
                f"DATABASES has no alias {alias!r}. Add it, or correct the setting or argument "
                "that names this database.",
                store=store,
            )
        self.alias = alias
        self._store = store
        self._first_lock_wait_ms = DEADLINE_MS if rarely_blocks else math.inf
        self._connect_s = connect_ms / 1000
        self._reset()
        runtime.register(reset=self._reset)

    def _reset(self) -> None:
        self._share = SignalSafeSemaphore(SHARE_MAX)

    def rows(
        self, sql: str, params: Params = (), *, deadline_ms: int = DEADLINE_MS, urgent: bool = False
    ) -> list[Row]:
        """Run one statement as its own transaction, and return its rows.

        Args:
            params: strings, numbers, booleans or None. The server infers their types.
            urgent: the statement renews a lease, so it goes first and has reserved connections.

        Raises:
            StoreUnavailable: the statement was not applied.
            OutcomeUnknown: it was sent, but no reply arrived in time.
            StatementError: one of Concord's SQL functions raised its own error (SQLSTATE CL...).
        """
        return self.rows_keeping(sql, params, deadline_ms, urgent=urgent, keeps=False)[0]

    def rows_keeping(
        self, sql: str, params: Params, deadline_ms: int, *, urgent: bool, keeps: bool
    ) -> tuple[list[Row], KeptSession | None]:
        """Like `rows`. With `keeps`, also make the statement's session the process's kept one.

        That does not happen behind a pooler, or if the statement returns no row.
        """
        if isolated_run.current is not None:
            database_bans.check_own_connection(self.alias, renews_lease=urgent)
        until = deadlines.cap(clock.monotonic() + deadline_ms / 1000)
        query, values = _encode(sql, params)
        lock_wait_ms = self._first_lock_wait_ms
        for _ in range(TRIES):
            try:
                return self._run(query, values, Loan(urgent, until), lock_wait_ms, keeps=keeps)
            except StatementError as rejection:
                if rejection.sqlstate.startswith("CL"):
                    raise
                error = rejection
                if rejection.sqlstate == sqlstates.LOCK_TIMEOUT and lock_wait_ms < deadline_ms:
                    lock_wait_ms = math.inf
                elif classify(rejection) not in (ErrorKind.READ_ONLY, ErrorKind.CONFLICT):
                    break
        raise self._rejected(error) from error

    def value(
        self, sql: str, params: Params = (), *, deadline_ms: int = DEADLINE_MS, urgent: bool = False
    ) -> Any:
        """Like `rows`, but return the first value, or None if there is no row."""
        return first_value(self.rows(sql, params, deadline_ms=deadline_ms, urgent=urgent))

    def rows_on_new_connection(self, sql: str, params: Params) -> list[Row]:
        """Like `rows`, without the pool and its locks. Raises the errors of a connection."""
        until = clock.monotonic() + DEADLINE_MS / 1000
        with closing(PostgreSQLConnection(self.alias, until, prepares=False)) as connection:
            return connection.run(*_encode(sql, params), until)

    def begin(self, sql: str, params: Params) -> PendingStatement | None:
        """Send one statement without waiting for its rows, and return a `PendingStatement`.

        Return None, and send nothing, if sending would block. That is the case unless the pool has
        an idle connection on which the statement can run without being prepared first.
        """
        if deadlines.is_over():
            return None
        if isolated_run.current is not None and (
            database_bans.is_banned(self.alias)
            or database_bans.is_real(connections.settings[self.alias])
        ):
            return None  # `rows` decides, and raises the error
        pool = pool_of(self.alias)
        loan: Loan[PostgreSQLConnection] = Loan()
        try:
            connection = pool.acquire_idle(loan)
            if connection is not None and connection.begin(*_encode(sql, params)):
                return PendingStatement(self, pool, loan)
        except PostgreSQLConnectionLost:
            # The connection was already dead, so the statement cannot have been sent in full.
            pool.release(loan, reuse=False)
        except BaseException:
            pool.release(loan, reuse=False)
            raise
        else:
            pool.release(loan, reuse=True)
        return None

    def open(self, until: float, *, prepares: bool = True) -> PostgreSQLConnection:
        """Open a connection outside the pool. The caller must close it.

        Raises PostgreSQLConnectionLost.
        """
        until = min(until, clock.monotonic() + self._connect_s)
        return pool_of(self.alias).connect(until, prepares=prepares)

    def drop(self) -> None:
        """Make all later statements of this process on the database use new connections."""
        pool_of(self.alias).drop()

    def leave_standby(self) -> None:
        """Like `drop`, and try the next server in HOST first."""
        pool_of(self.alias).leave_standby()

    def _run(
        self,
        query: bytes,
        values: Sequence[bytes | None],
        loan: Loan[PostgreSQLConnection],
        lock_wait_ms: float,
        *,
        keeps: bool,
    ) -> tuple[list[Row], KeptSession | None]:
        pool = pool_of(self.alias)
        if deadlines.is_over():
            raise self._not_sent(NO_TIME_LEFT)
        share = None if loan.is_urgent else self._share
        if share and not share.acquire(timeout=max(0.0, loan.ends_at - clock.monotonic())):
            raise self._not_sent(f"all {SHARE_MAX} connections are in use")
        awaits_reply = False
        try:
            connection = self._acquire(pool, loan)
            sent_at = clock.monotonic()
            awaits_reply = True
            rows = connection.run(query, values, loan.ends_at, lock_wait_ms)
            awaits_reply = False
            keeps = keeps and bool(rows) and not connection.behind_pooler
            kept = pool.keep(connection) if keeps else None
        except StatementError as rejection:
            awaits_reply = False
            if classify(rejection) is ErrorKind.READ_ONLY:
                pool.leave_standby(connection.hosts)
            raise
        except PostgreSQLConnectionLost as lost:
            # After a power cut the other connections look open too, and each would cost a timeout.
            if clock.monotonic() - sent_at >= SILENCE_S:
                pool.drop()
            raise self._outcome_unknown(lost) from lost
        finally:
            try:
                pool.release(loan, reuse=not awaits_reply)
            finally:
                if share:
                    share.release()
        return rows, kept

    def _acquire(self, pool: ProcessPool, loan: Loan[PostgreSQLConnection]) -> PostgreSQLConnection:
        try:
            return pool.acquire(loan, partial(self.open, loan.ends_at), loan.ends_at)
        except (PostgreSQLConnectionLost, PoolExhausted) as error:
            raise self._not_sent(str(error)) from error

    def _where(self) -> str:
        return f"Store {self._store!r} in database {self.alias!r}"

    def _not_sent(self, reason: str) -> StoreUnavailable:
        return StoreUnavailable(
            f"{self._where()}: nothing was sent: {reason}.", store=self._store, reason=reason
        )

    def _outcome_unknown(self, lost: PostgreSQLConnectionLost) -> OutcomeUnknown:
        return OutcomeUnknown(
            f"{self._where()}: the outcome is unknown: {lost}.", store=self._store, reason=str(lost)
        )

    def _rejected(self, error: StatementError) -> StoreUnavailable:
        hint = ""
        if classify(error) is ErrorKind.MISSING_SCHEMA:
            hint = f" Run manage.py migrate --database={self.alias}."
        return StoreUnavailable(
            f"{self._where()} rejected the statement: {error}.{hint}",
            store=self._store,
            reason=str(error),
        )


class PendingStatement:
    """A statement that was sent and whose rows are still to be read. Not thread-safe."""

    def __init__(
        self, sender: PostgreSQLPool, pool: ProcessPool, loan: Loan[PostgreSQLConnection]
    ) -> None:
        assert loan.connection is not None
        self.at = clock.monotonic()
        self._pid = os.getpid()
        self.connection = loan.connection
        self._sender = sender
        self._pool = pool
        self._loan = loan
        self._rows: list[Row] | None = None
        self._error: StatementError | PostgreSQLConnectionLost | None = None
        self._is_done = False

    @property
    def is_unsent(self) -> bool:
        """Whether part of the statement is still waiting to be written."""
        return self.connection.is_unsent

    def fileno(self) -> int:
        """Return the socket's file descriptor."""
        return self.connection.fileno()

    def advance(self) -> bool:
        """Read what has arrived, without blocking. Return True once the statement is done."""
        if self._is_done:
            return True
        try:
            self._rows = self.connection.advance()
        except PostgreSQLConnectionLost as lost:
            self._error = lost
            self.drop()
            return True
        except StatementError as rejection:
            self._error = rejection
        if self._rows is None and self._error is None:
            return False
        self._is_done = True
        is_read_only = classify(self._error) is ErrorKind.READ_ONLY
        self._pool.release(self._loan, reuse=not is_read_only)
        return True

    def rows(self) -> list[Row] | None:
        """Return the rows, or None if the server rejected the statement, which then had no effect.

        To get the server's error, repeat the statement with `PostgreSQLPool.rows`. Raises
        OutcomeUnknown if the connection was lost.
        """
        if isinstance(self._error, PostgreSQLConnectionLost):
            raise self._sender._outcome_unknown(self._error) from self._error
        return self._rows

    def abandon(self) -> None:
        """Stop waiting. The connection returns to the pool once the reply has arrived."""
        if not self._is_done:
            self._pool.abandoned.append(self)

    def drop(self) -> None:
        """Close the connection."""
        self._is_done = True
        self._pool.release(self._loan, reuse=False)

    @quiet_at_exit
    def __del__(self) -> None:
        """Free the connection's slot in the pool if an interrupted caller never read the rows."""
        if not self._is_done and self._pid == os.getpid():
            self.drop()


def _encode(sql: str, params: Params) -> tuple[bytes, list[bytes | None]]:
    query, values = bind(sql, params)
    return query, [None if value is None else _as_text(value) for value in values]


def _as_text(value: object) -> bytes:
    # PostgreSQL rejects NUL characters and lone surrogates in text.
    return str(value).replace("\x00", "\N{REPLACEMENT CHARACTER}").encode(errors="replace")
