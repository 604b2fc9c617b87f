"""Barrier rows: which steps of a branch took effect in a participant's own database.

Each step puts its row up in the transaction of its work, so both are durable or neither, and a row
that stands keeps the step from happening again. On every database Django knows with
`INSERT … ON CONFLICT` (PostgreSQL, SQLite ≥ 3.24).
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from django.db import DatabaseError, InterfaceError, OperationalError, connections, transaction
from django.utils import timezone

from coordination.connections import database, deadlines
from coordination.connections.database import UNREACHABLE
from coordination.connections.database_errors import SQLITE_BUSY, sqlite_code
from coordination.transactions.branches import body, session_state
from coordination.transactions.branches.answer import Busy, InDoubt
from coordination.transactions.branches.body import TIMEOUT_MS_MAX, Unusable, require_sound

TRY, CONFIRM, CANCEL = "try", "confirm", "cancel"

FINISH_LOCK_MS = 10_000
"""How long a confirm or cancel waits for somebody else's row lock before it is tried again."""

TAKE = f"""
SELECT pg_try_advisory_xact_lock(hashtextextended(%s, 0)),
    current_setting('transaction_isolation') = 'serializable', {session_state.COLUMNS},
    set_config('concord.step', %s, true), set_config('lock_timeout', %s, true),
    set_config('statement_timeout', %s, true),
    set_config('idle_in_transaction_session_timeout', coalesce(
        %s, nullif(current_setting('idle_in_transaction_session_timeout'), '0'), %s), true),
    {body.UNLIMITED}"""
TAKE_SQLITE = "DELETE FROM concord_barrier WHERE false"
"""Takes SQLite's only write lock and removes nothing."""
RAISE_BARRIER = """
INSERT INTO concord_barrier (branch_gid, op, reason, after_commit, at)
VALUES (%s, %s, %s, NULL, %s) ON CONFLICT (branch_gid, op) DO NOTHING"""
REASON = "SELECT reason, after_commit FROM concord_barrier WHERE branch_gid = %s AND op = %s"
RESERVED = """
SELECT reason, after_commit FROM concord_barrier AS b WHERE branch_gid = %s AND op = 'try'
AND NOT EXISTS (SELECT 1 FROM concord_barrier AS c
                WHERE c.branch_gid = b.branch_gid AND c.op = 'cancel')"""
# Upserts, because they find their row without the predicate lock that a read takes.
KEEP_SIGNATURES = """
INSERT INTO concord_barrier (branch_gid, op, reason, after_commit, at)
VALUES (%s, 'try', 'try', %s, %s)
ON CONFLICT (branch_gid, op) DO UPDATE SET after_commit = excluded.after_commit"""
PROBE = """
INSERT INTO concord_barrier AS b (branch_gid, op, reason, after_commit, at)
VALUES (%s, %s, '', NULL, now())
ON CONFLICT (branch_gid, op) DO UPDATE SET reason = b.reason RETURNING nullif(reason, '')"""
AFTER_BODY = f"SELECT current_setting('concord.step', true), {session_state.COLUMNS}"


@dataclass(frozen=True, slots=True)
class Rows:
    """The barrier rows of one branch, inside the transaction of one of its steps.

    A SERIALIZABLE transaction never reads them: it would conflict with the steps of every other
    branch that inserts a row into the same index page.
    """

    using: str
    gid: str
    serializable: bool = False
    saved_state: Sequence[str] = ()
    """The session settings before the step, on PostgreSQL."""

    def put(self, op: str, reason: str) -> bool:
        """Insert a row; return False if it exists already."""
        return execute(self.using, RAISE_BARRIER, self.gid, op, reason, timezone.now()) == 1

    def reason(self, op: str) -> str | None:
        """Return which step inserted the row of `op`, or None if there is no such row."""
        if self.serializable:
            with transaction.atomic(using=self.using):
                row = one(self.using, PROBE, self.gid, op)
                transaction.set_rollback(True, using=self.using)
        else:
            row = one(self.using, REASON, self.gid, op)
        return row[0] if row else None

    def forbid_reserve(self) -> bool:
        """Stop any later reserve; return False if one has taken effect already."""
        return self.put(TRY, CANCEL) or self.reason(TRY) == CANCEL

    def is_reserved(self) -> bool:
        """Return whether the reserve took effect and has not been cancelled."""
        if self.serializable:
            return self.reason(TRY) == TRY and self.reason(CANCEL) is None
        row = one(self.using, RESERVED, self.gid)
        return row is not None and row[0] == TRY

    def keep_signatures(self, signatures: str) -> None:
        """Store the JSON of the signatures to send after the commit."""
        execute(self.using, KEEP_SIGNATURES, self.gid, signatures, timezone.now())

    def require_kept(self, op: str) -> None:
        """Restore the session, and raise unless the work and its barrier will commit together.

        PostgreSQL answers COMMIT of a failed transaction with ROLLBACK and without an error.
        """
        require_sound(connections[self.using])
        if self.saved_state:
            step, *state = one(self.using, AFTER_BODY) or (None,)
            if state != list(self.saved_state):
                for statement in session_state.restore(self.saved_state):
                    execute(self.using, statement.sql, *statement.params)
            if step == self.gid:  # still the transaction that inserted the row
                return
        if one(self.using, REASON, self.gid, op) is None:
            raise Unusable("its body ended the transaction by itself")


def after_commit(using: str, gid: str) -> list[dict[str, Any]]:
    """The signatures a confirmed branch asked to be sent. Raises as `read`."""
    row = read(using, REASON, gid, TRY)
    stored = row[1] if row else None
    return database.json_of(stored) or []


def take(
    using: str, gid: str, *, lock_ms: int, statement_ms: int, idle_ms: int | None = None
) -> Rows:
    """Keep other attempts at the branch out, and bound what it waits for, while this one lasts.

    `idle_ms`: how long it may leave its database idle; None: as after the decision.

    Raises Busy when another is at it. SQLite lets one writer in at a time anyway, but one that has
    read before it writes is refused at once instead of waiting its turn: so the lock comes first.
    """
    if connections[using].vendor == "sqlite":
        try:
            execute(using, TAKE_SQLITE)
        except OperationalError as error:
            if sqlite_code(error) != SQLITE_BUSY:
                raise
            raise Busy(gid) from error
    if connections[using].vendor != "postgresql":
        return Rows(using, gid)
    lock, statement = (f"{min(limit, TIMEOUT_MS_MAX)}ms" for limit in (lock_ms, statement_ms))
    idle = None if idle_ms is None else f"{min(idle_ms, TIMEOUT_MS_MAX)}ms"
    row = one(using, TAKE, gid, gid, lock, statement, idle, f"{body.DECIDED_IDLE_MS}ms")
    if row is None or not row[0]:
        raise Busy(gid)
    return Rows(using, gid, serializable=row[1], saved_state=row[2 : 2 + session_state.COUNT])


def execute(using: str, sql: str, *params: Any) -> int:
    with connections[using].cursor() as cursor:
        cursor.execute(sql, params)
        return int(cursor.rowcount)


def read(using: str, sql: str, *params: Any) -> tuple[Any, ...] | None:
    """As `one`, outside of any transaction. Raises InDoubt where there is no answer."""
    try:
        with deadlines.bounded(using):
            return one(using, sql, *params)
    except (DatabaseError, InterfaceError) as error:
        unreachable(using, error)
        raise InDoubt(str(error)) from error


def one(using: str, sql: str, *params: Any) -> tuple[Any, ...] | None:
    with connections[using].cursor() as cursor:
        cursor.execute(sql, params)
        row: tuple[Any, ...] | None = cursor.fetchone()
        return row


def unreachable(using: str, error: Exception) -> bool:
    """Whether the connection is gone (and is closed then), so that nothing is known of a commit."""
    if not isinstance(error, DatabaseError | InterfaceError) or isinstance(error, Unusable):
        return False  # ours is raised before the commit, so none was sent
    connection = connections[using]
    if connection.vendor == "postgresql":
        # Leaving atomic(), Django may have connected anew: only the error tells.
        return isinstance(database.translate(error, connection=connection), UNREACHABLE)
    if connection.connection is not None and connection.is_usable():
        return False
    connection.close()
    return True
