"""Barrier rows record which steps of a branch took effect in the participant's database.

Each step inserts its row in the same transaction as its work, so both commit or neither does, and
an existing row stops the step from running again. This works on every database that supports
`INSERT … ON CONFLICT` (PostgreSQL, SQLite ≥ 3.24).
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import datetime
from typing import Any

import django.db
from django.db import DatabaseError, connections, transaction
from django.utils import timezone

from coordination.connections.database_errors import ErrorKind, classify, sqlstate_of
from coordination.connections.django_db import (
    atomic_blocks,
    commit_guards,
    database,
    deadlines,
    lost_sessions,
    patches,
)
from coordination.connections.django_db.database import UNREACHABLE, Statement, StatementError
from coordination.connections.django_db.lost_sessions import MARK_TRANSACTION
from coordination.connections.django_db.own_atomic import OwnAtomic
from coordination.transactions.branches import result_rows, self_deadlock, session_state, xa_attempt
from coordination.transactions.branches.xa_attempt import (
    TIMEOUT_MS_MAX,
    MustRollBack,
    check_can_commit,
)
from coordination.transactions.errors import BranchBusy, InDoubt

TRY, CONFIRM, CANCEL = "try", "confirm", "cancel"
STARTED = "started"
"""The row that precedes the first attempt of an external step; see `external_attempts`."""

FINISH_LOCK_MS = 10_000
"""How long a confirm or cancel waits for a row lock before it fails and is retried."""

LOCK_BRANCH = f"""
SELECT pg_try_advisory_xact_lock(hashtextextended(%(gid)s, 0)),
    current_setting('transaction_isolation') = 'serializable', {session_state.COLUMNS},
    set_config('concord.step', %(gid)s, true), set_config('lock_timeout', %(lock_timeout)s, true),
    set_config('statement_timeout', %(statement_timeout)s, true),
    set_config('idle_in_transaction_session_timeout', coalesce(%(idle_timeout)s,
        nullif(current_setting('idle_in_transaction_session_timeout'), '0'),
        %(default_idle_timeout)s), true),
    {xa_attempt.DISABLE_TRANSACTION_TIMEOUT}, {MARK_TRANSACTION}
FROM {session_state.DURABLE_FROM_START}"""  # noqa: S608
LOCK_SQLITE = "DELETE FROM concord_barrier WHERE false"
"""A statement that changes no rows. It is run only to acquire SQLite's database-wide write lock."""
INSERT_BARRIER = """
INSERT INTO concord_barrier (branch_gid, op, reason, after_commit, at)
VALUES (%s, %s, %s, NULL, coalesce(%s, CURRENT_TIMESTAMP))
ON CONFLICT (branch_gid, op) DO NOTHING"""
REASON = "SELECT reason, after_commit FROM concord_barrier WHERE branch_gid = %s AND op = %s"
RESERVED = """
SELECT reason, after_commit FROM concord_barrier AS b WHERE branch_gid = %s AND op = 'try'
AND NOT EXISTS (SELECT 1 FROM concord_barrier AS c
                WHERE c.branch_gid = b.branch_gid AND c.op = 'cancel')"""
NEEDS_CANCEL = """
SELECT 1 FROM concord_barrier AS b WHERE branch_gid = %s AND op = 'started'
AND NOT EXISTS (SELECT 1 FROM concord_barrier AS c
                WHERE c.branch_gid = b.branch_gid AND c.op = 'cancel')"""
PAYLOADS = f"""
SELECT (SELECT after_commit FROM concord_barrier WHERE branch_gid = %s AND op = 'try'),
    ({result_rows.SELECT})"""  # noqa: S608
INSERT_IF_LOCKED = """
INSERT INTO concord_barrier (branch_gid, op, reason, after_commit, at)
SELECT %s, 'try', 'try', NULL, CURRENT_TIMESTAMP
WHERE pg_try_advisory_xact_lock(hashtextextended(%s, 0))
ON CONFLICT (branch_gid, op) DO NOTHING RETURNING 1"""
# `concord_seal` only serves to raise ENDED_ITSELF, so that the COMMIT behind it is skipped.
REQUIRE_ROW = """
SELECT concord_seal('', 'ended', NULL, false)
WHERE CASE WHEN current_setting('concord.step', true) = %s THEN false
    ELSE NOT EXISTS (SELECT FROM concord_barrier WHERE branch_gid = %s AND op = 'try') END"""
ENDED_ITSELF = "CC003"
ENDED_REASON = "the participant ended the database transaction by itself"
# These are upserts because an upsert finds its row without the predicate lock that a read takes.
SAVE_SIGNATURES = """
INSERT INTO concord_barrier (branch_gid, op, reason, after_commit, at)
VALUES (%s, 'try', 'try', %s, coalesce(%s, CURRENT_TIMESTAMP))
ON CONFLICT (branch_gid, op) DO UPDATE SET after_commit = excluded.after_commit"""
PROBE = """
INSERT INTO concord_barrier AS b (branch_gid, op, reason, after_commit, at)
VALUES (%s, %s, '', NULL, now())
ON CONFLICT (branch_gid, op) DO UPDATE SET reason = b.reason
RETURNING nullif(reason, ''), after_commit"""
AFTER_BODY = f"SELECT current_setting('concord.step', true), {session_state.COLUMNS}"


@dataclass(frozen=True, slots=True)
class BarrierRows:
    """Reads and writes a branch's barrier rows, which record the steps that have taken effect.

    A step's row stops that step from running twice, and is accessed inside the step's database
    transaction. Under SERIALIZABLE isolation, the rows are never read with a SELECT. A SELECT would
    cause serialization conflicts with every other branch that inserts into the same index page.
    """

    using: str
    gid: str
    serializable: bool = False
    saved_state: Sequence[str] = ()
    """The PostgreSQL session settings from before the step, which are restored if the participant
    changes them. Empty on other databases.
    """
    is_new: bool = False
    """Whether `lock_branch` has inserted the row of the reserve step."""

    def insert(self, op: str, reason: str) -> bool:
        """Insert the barrier row that stops the branch's step `op` from running again.

        `reason` is the name of the step that inserts the row. Return False if the row already
        exists.
        """
        return (
            execute(self.using, INSERT_BARRIER, self.gid, op, reason, local_time(self.using)) == 1
        )

    def reason(self, op: str) -> str | None:
        """Return which step inserted the barrier row of the step `op`, or None if there is no row.

        A step normally inserts its own row, so that it cannot run twice. But a cancel step inserts
        the reserve step's row, to block a reserve request that arrives late.
        """
        return self._row(op)[0]

    def stored_result(self) -> Any:
        """Return the result of the branch's reserve step as it is stored, or None."""
        return self._row(result_rows.RESULT)[1]

    def _row(self, op: str) -> tuple[str | None, Any]:
        if self.serializable:
            with transaction.atomic(using=self.using):
                row = fetch_one(self.using, PROBE, self.gid, op)
                transaction.set_rollback(True, using=self.using)
        else:
            row = fetch_one(self.using, REASON, self.gid, op)
        return row or (None, None)

    def forbid_reserve(self) -> bool:
        """Stop any later TCC reserve step from running. Return False if one has already
        committed.
        """
        return self.insert(TRY, CANCEL) or self.reason(TRY) == CANCEL

    def is_reserved(self) -> bool:
        """Return whether the branch's TCC reserve step has committed and has not been cancelled."""
        if self.serializable:
            return self.reason(TRY) == TRY and self.reason(CANCEL) is None
        row = fetch_one(self.using, RESERVED, self.gid)
        return row is not None and row[0] == TRY

    def may_have_started(self) -> bool:
        """Return whether an attempt at an external step may have taken effect."""
        return self.reason(STARTED) is not None

    def save_signatures(self, signatures: str) -> Statement:
        """Return the statement that stores the Celery signatures to send after the commit."""
        return Statement(SAVE_SIGNATURES, (self.gid, signatures, local_time(self.using)))

    def seal_reserve(self, writes: Sequence[Statement]) -> None:
        """Check the reserve step as `check_will_commit` does, and run `writes` before its commit.

        On PostgreSQL, both are sent with the COMMIT when `atomic()` ends. The caller must call
        `patches.restore_commit` afterwards.
        """
        connection = connections[self.using]
        if not atomic_blocks.is_idle_in_transaction(connection):
            self.check_will_commit(TRY)
            for statement in writes:
                execute(self.using, statement.sql, *statement.params)
            return
        check_can_commit(connection)
        check = Statement(REQUIRE_ROW, (self.gid, self.gid))
        batch = [*session_state.restore(self.saved_state), check, *writes]

        def commit() -> None:
            patches.restore_commit(connection)  # the `on_commit` hooks may use the connection
            ending = commit_guards.commit_sql(connection)
            sql = ";".join([*(each.sql for each in batch), ending.text.replace("%", "%%")])
            params = [param for statement in batch for param in statement.params]
            try:
                atomic_blocks.run_unobserved(connection, sql, *params)
            except DatabaseError as error:
                if sqlstate_of(error) == ENDED_ITSELF:
                    raise MustRollBack(ENDED_REASON) from error
                if refusal := ending.refusal_in(error):
                    raise refusal from None
                raise
            except BaseException:
                # A signal may cancel the batch before its COMMIT. Django would not roll back.
                with suppress(django.db.Error):
                    connection.rollback()
                raise

        patches.intercept_commit(connection, commit)

    def check_will_commit(self, op: str) -> None:
        """Check that the participant's step `op` can commit together with the row that records it.

        Raises MustRollBack if the transaction has failed or the participant ended it. The check is
        needed because PostgreSQL answers COMMIT of a failed transaction with ROLLBACK and without
        an error. Also restores any session settings that the participant changed.
        """
        check_can_commit(connections[self.using])
        if self.saved_state:
            step, *state = fetch_one(self.using, AFTER_BODY) or (None,)
            if state != list(self.saved_state):
                for statement in session_state.restore(self.saved_state):
                    execute(self.using, statement.sql, *statement.params)
            if step == self.gid:  # still in the transaction that inserted the row
                return
        if fetch_one(self.using, REASON, self.gid, op) is None:
            raise MustRollBack(ENDED_REASON)


def signatures_and_result(using: str, gid: str) -> tuple[Any, ...]:
    """Return a branch's `ctx.after_commit()` signatures and its result, as stored.

    Raises InDoubt if the database does not respond.
    """
    return read(using, PAYLOADS, gid, gid) or (None, None)


def lock_branch(
    using: str,
    gid: str,
    *,
    lock_ms: int,
    statement_ms: int,
    idle_ms: int | None = None,
    reserves: bool = False,
) -> BarrierRows:
    """Lock a branch for the current database transaction, and return its `BarrierRows`.

    The lock stops two attempts to run the branch's steps from overlapping. Raises BranchBusy if
    another attempt holds the lock. With `reserves`, also insert the row of the reserve step.

    On PostgreSQL, this also sets the transaction's timeouts. `idle_ms` is how long the transaction
    may stay idle; None selects the limit for steps that run after the outcome is decided. On
    SQLite, this takes the database's write lock up front, because a transaction that reads before
    it writes fails at once instead of waiting for another writer.
    """
    if connections[using].vendor == "sqlite":
        try:
            execute(using, LOCK_SQLITE)
        except DatabaseError as error:
            if classify(error) is not ErrorKind.CONFLICT:
                raise
            raise BranchBusy.of(gid) from error
    if connections[using].vendor != "postgresql":
        is_new = reserves and BarrierRows(using, gid).insert(TRY, TRY)
        return BarrierRows(using, gid, is_new=is_new)
    params = {
        "gid": gid,
        "lock_timeout": f"{min(lock_ms, TIMEOUT_MS_MAX)}ms",
        "statement_timeout": f"{min(statement_ms, TIMEOUT_MS_MAX)}ms",
        "idle_timeout": None if idle_ms is None else f"{min(idle_ms, TIMEOUT_MS_MAX)}ms",
        "default_idle_timeout": f"{xa_attempt.DECIDED_IDLE_MS}ms",
    }
    row: tuple[Any, ...] | None
    if reserves:  # BEGIN, the lock and the row share one round trip
        batch = (Statement(LOCK_BRANCH, params), Statement(INSERT_IF_LOCKED, (gid, gid)))
        deadline_ms = min(statement_ms + self_deadlock.SERVER_GRACE_MS, database.CALL_DEADLINE_MS)
        try:
            locked, inserted = database.run(using, *batch, deadline_ms=deadline_ms)
        except (StatementError, *UNREACHABLE) as error:
            raise xa_attempt.as_django_error(using, error) from error.__cause__
        row = locked.rows[0]
        is_new = bool(inserted.rows)
    else:
        with connections[using].cursor() as cursor:
            cursor.execute(LOCK_BRANCH, params)
            row = cursor.fetchone()
        is_new = False
    if row is None or not row[0]:
        # No timeout ends an attempt whose client vanished in the middle of that round trip.
        for sql in lost_sessions.end_if_due(using):
            execute(using, sql.replace("%", "%%"))
        raise BranchBusy.of(gid)
    return BarrierRows(
        using, gid, serializable=row[1], saved_state=row[2 : 2 + session_state.COUNT], is_new=is_new
    )


@contextmanager
def locked(using: str, gid: str, *, limit_ms: int = FINISH_LOCK_MS) -> Iterator[BarrierRows]:
    """Lock a branch in a short database transaction that runs none of the project's code.

    Raises BranchBusy while an attempt is running, and Django's errors.
    """
    atomic = OwnAtomic(using, durable=True)
    with atomic_blocks.close_if_left_open(using), deadlines.statement_deadline(using), atomic:
        yield lock_branch(
            using, gid, lock_ms=limit_ms, statement_ms=limit_ms, idle_ms=lost_sessions.SILENCE_MS
        )


def execute(using: str, sql: str, *params: Any) -> int:
    with connections[using].cursor() as cursor:
        cursor.execute(sql, params)
        return int(cursor.rowcount)


def read(using: str, sql: str, *params: Any) -> tuple[Any, ...] | None:
    """Fetch one row outside any transaction. Raises InDoubt if the database does not respond."""
    try:
        with deadlines.statement_deadline(using):
            return fetch_one(using, sql, *params)
    except django.db.Error as error:
        is_connection_lost(using, error)
        raise InDoubt(str(error)) from error


def fetch_one(using: str, sql: str, *params: Any) -> tuple[Any, ...] | None:
    with connections[using].cursor() as cursor:
        cursor.execute(sql, params)
        row: tuple[Any, ...] | None = cursor.fetchone()
        return row


def is_connection_lost(using: str, error: Exception) -> bool:
    """Return whether `error` means that the connection to the database `using` was lost.

    If so, the result of a commit is unknown, and the lost connection is closed.
    """
    if not isinstance(error, django.db.Error) or isinstance(error, MustRollBack):
        return False  # MustRollBack is raised before the commit is sent
    connection = connections[using]
    if connection.vendor == "postgresql":
        # Django may have reconnected when it left atomic(), so only the error shows the loss.
        return isinstance(database.translate_error(error, connection=connection), UNREACHABLE)
    if connection.connection is not None and connection.is_usable():
        return False
    connection.close()
    return True


def local_time(using: str) -> datetime | None:
    """Return the time for a new row on SQLite. A server uses its own clock, as pruning does."""
    return None if database.is_postgresql(using) else timezone.now()
