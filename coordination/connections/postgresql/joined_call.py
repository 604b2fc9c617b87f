"""Runs a store's statements in the caller's open transaction, where they may wait for others.

The SQL functions set `lock_timeout`, but PostgreSQL counts that for each holder in turn. The client
therefore cancels a statement that outlasts the whole wait, which costs other calls nothing, unlike
setting and restoring `statement_timeout`. Only a server that ignores the request loses its session.
"""

import math
from contextlib import suppress
from functools import partial

import psycopg
from django.db import connections

from coordination.connections.database_errors import ErrorKind, classify
from coordination.connections.django_db import database, patches, pipeline, row_waits, slow_waits
from coordination.connections.django_db.deadlines import SLOW_AFTER_S, SLOW_EVERY_S
from coordination.connections.django_db.errors import (
    ConnectionLost,
    DeadlockDetected,
    StatementError,
)
from coordination.connections.django_db.held_session import seems_pooled
from coordination.connections.django_db.orm_isolation import conflict_error
from coordination.connections.django_db.pipeline import StatementBatch
from coordination.connections.django_db.row_waits import UNKNOWN_HOLDER, RowWaitTimeout, Subject
from coordination.connections.postgresql.pool import PostgreSQLPool
from coordination.connections.statements import Row, Statement
from coordination.exceptions import CoordinationError, StoreUnavailable
from coordination.runtime import clock, deadlines

POLL_S = 0.1
SERVER_FIRST_S = 0.5
"""How long the SQL function has to end the wait itself, which may spare the transaction."""
HOLDER_LOOKUP_S = 1.0
"""How long before the end of the wait the call looks up the holder, on another connection."""

# The first waiter for a row blocks the later ones, so follow the chain to its end.
HOLDER = """
WITH RECURSIVE chain (pid, blocker) AS (
    SELECT NULL::int, (pg_blocking_pids(%s::int))[1]
    UNION SELECT blocker, (pg_blocking_pids(blocker))[1] FROM chain WHERE blocker IS NOT NULL
)
SELECT pid, extract(epoch FROM clock_timestamp() - xact_start)::float
FROM chain LEFT JOIN pg_stat_activity USING (pid) WHERE blocker IS NULL AND pid IS NOT NULL"""


class JoinedCall:
    """One call of a store in the caller's transaction."""

    def __init__(
        self, pool: PostgreSQLPool, subject: Subject | None, *, store: str, deadline_ms: int
    ) -> None:
        """Send nothing yet. `pool` and `deadline_ms` are those of the store."""
        self._pool = pool
        self._using = pool.alias
        self._connection = connections[pool.alias]
        self._subject = subject
        self._store = store
        self._wait_ms = row_waits.limit_ms(deadline_ms)
        self._started = clock.monotonic()
        self._holder: str | None = None

    def run(self, *statements: Statement) -> list[Row]:
        """Run the statements, and return the last one's rows.

        Raises StoreUnavailable, after which the transaction cannot commit.
        """
        # In a transaction that is marked for rollback, the write would be lost silently.
        self._connection.validate_no_broken_transaction()
        try:
            return self._exchange(statements).replies()[-1].rows
        except ConnectionLost as error:
            raise self._unavailable(str(error)) from error
        except (StatementError, DeadlockDetected) as error:
            self._mark_for_rollback()
            kind = classify(error)
            # Retry loops look for the driver's error in the cause.
            driver_error = error.__cause__ or error
            if kind is ErrorKind.TIMEOUT:
                raise self._timed_out() from driver_error
            if kind is ErrorKind.CONFLICT:
                raise conflict_error(error, store=self._store, using=self._using) from driver_error
            reason = str(error)
            if kind is ErrorKind.MISSING_SCHEMA:
                reason += f" (run `migrate --database={self._using} coordination`)"
            raise self._unavailable(reason) from error

    def _exchange(self, statements: tuple[Statement, ...]) -> StatementBatch:
        deadline_ms = self._wait_ms + round((SERVER_FIRST_S + deadlines.CLEANUP_S) * 1000)
        try:
            batch = database.start(self._using, *statements, deadline_ms=deadline_ms)
            try:
                if not pipeline.finishes_by(batch, clock.monotonic() + POLL_S):
                    self._watch(batch)
            finally:
                if not batch.is_done:
                    self._cancel(batch)
        except BaseException:  # a signal handler may raise at any point
            database.drain()
            raise
        return batch

    def _watch(self, batch: StatementBatch) -> None:
        """Wait for a slow statement until it must be cancelled.

        As for the project's own statements, the enclosing block or participant may set an earlier
        deadline, and looks for deadlocks that PostgreSQL cannot see.
        """
        state = patches.state_of(self._connection)
        limit, block_limit = state.limit, state.block_limit
        outer_deadline = deadlines.cap(limit.until if limit else math.inf)
        wait_ends = self._started + self._wait_ms / 1000
        cancel_at = min(wait_ends + SERVER_FIRST_S, outer_deadline)
        look_up_at = min(wait_ends, outer_deadline) - HOLDER_LOOKUP_S
        slow_after_s = SLOW_AFTER_S
        while (now := clock.monotonic()) < cancel_at:
            slow_waits.report(self._using, self._started)
            if block_limit and block_limit.while_busy:
                block_limit.while_busy(batch.deadline)
            if self._holder is None and now >= look_up_at:
                self._holder = deadlines.run(self._find_holder, until=cancel_at)
            elif limit and limit.on_slow and now - self._started >= slow_after_s:
                deadlines.run(limit.on_slow, until=cancel_at)
                slow_after_s += min(slow_after_s, SLOW_EVERY_S)
            if pipeline.finishes_by(batch, min(clock.monotonic() + POLL_S, cancel_at)):
                return

    def _cancel(self, batch: StatementBatch) -> None:
        """Cancel the statement and read its reply, or close the connection if none arrives."""

        def cancel() -> None:
            assert batch.pipeline is not None
            left_ms = deadlines.cap_ms(round(deadlines.CLEANUP_S * 1000))
            with suppress(psycopg.Error):
                batch.pipeline.raw.cancel_safe(timeout=max(left_ms, 1) / 1000)  # 0 means no limit
            pipeline.wait(batch)

        until = min(batch.deadline, clock.monotonic() + deadlines.CLEANUP_S)
        deadlines.run_cleanup(partial(deadlines.run, cancel, until=until))
        if batch.error is not None:  # The caller may catch the interruption and go on.
            self._mark_for_rollback()

    def _mark_for_rollback(self) -> None:
        if self._connection.in_atomic_block:
            self._connection.needs_rollback = True

    def _find_holder(self) -> str:
        """Describe the transaction that blocks the statement, as far as that is known."""
        raw = self._connection.connection
        if seems_pooled(raw):
            return UNKNOWN_HOLDER
        deadline_ms = round(HOLDER_LOOKUP_S * 1000)
        try:
            rows = self._pool.rows(HOLDER, [raw.pgconn.backend_pid], deadline_ms=deadline_ms)
        except CoordinationError:
            return UNKNOWN_HOLDER
        if not rows:
            return UNKNOWN_HOLDER
        pid, age_s = rows[0]
        if pid == 0:
            return f"{UNKNOWN_HOLDER} (a prepared one; see `concord doctor`)"
        if age_s is None:  # the session is another role's
            return f"{UNKNOWN_HOLDER} (pid {pid})"
        return f"{UNKNOWN_HOLDER} (pid {pid}, open for at least {age_s:.1f} s)"

    def _timed_out(self) -> RowWaitTimeout:
        waited_s = clock.monotonic() - self._started
        if waited_s * 1000 >= self._wait_ms:
            advice = row_waits.deadline_advice(self._store, self._wait_ms)
        else:
            advice = (
                "The statement was cancelled early, as by statement_timeout or by the deadline of "
                "a block, so a longer DEADLINE of the store would not help."
            )
        return row_waits.timeout_error(
            self._subject,
            store=self._store,
            using=self._using,
            waited_s=waited_s,
            advice=advice,
            holder=self._holder or UNKNOWN_HOLDER,
        )

    def _unavailable(self, reason: str) -> StoreUnavailable:
        return StoreUnavailable(
            f"Store {self._store!r} in database {self._using!r}: the transaction cannot be "
            f"committed: {reason}.",
            store=self._store,
            reason=reason,
        )
