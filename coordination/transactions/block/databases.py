"""One database of an open block: its `atomic()` levels, and whether it was written."""

import re
from collections.abc import Callable
from contextlib import ExitStack, nullcontext, suppress
from dataclasses import dataclass
from functools import lru_cache
from typing import Any
from weakref import WeakKeyDictionary

import django.db
from django.db import connections, transaction

from coordination.connections.database_errors import ErrorKind, classify
from coordination.connections.django_db import atomic_blocks, database, patches, testcase
from coordination.connections.django_db.deadlines import (
    cancel_running_statement,
    clear_block_limit,
    statement_deadline,
    translate_timeouts,
)
from coordination.connections.django_db.durability import MAKE_DURABLE
from coordination.connections.django_db.lazy_transaction import LazyTransaction
from coordination.connections.django_db.lifecycle import expire_if_read_only
from coordination.connections.django_db.pending_query import PendingQuery, quote
from coordination.connections.django_db.transaction_events import CommitHook
from coordination.connections.shared_connections import borrowed_sessions
from coordination.kernel import sql_write_detection
from coordination.runtime import clock
from coordination.transactions.branches.xa_attempt import MustRollBack

# Only the role that prepares a branch may finish it, so that must be the session's usual role.
_SETS_ROLE = re.compile(r"\s*(SET\s+(LOCAL\s+)?ROLE|SELECT\s+set_config)", re.IGNORECASE)
# Deferred triggers belong to the project, so they run before its settings are reset. A setting is
# reset, for this transaction, only if it would hide Concord's tables or weaken the commit.
_INSPECT = f"""
SET CONSTRAINTS ALL IMMEDIATE;
SELECT pg_current_xact_id_if_assigned() IS NOT NULL,
    current_setting('max_prepared_transactions') <> '0',
    current_setting('transaction_isolation') IN ('read committed', 'read uncommitted'),
    EXISTS (SELECT FROM pg_foreign_table), pg_backend_pid(),
    CASE WHEN to_regclass('concord_witness') IS NULL THEN set_config('search_path', NULL, true) END,
    CASE WHEN {{resets_role}}
        OR has_table_privilege(to_regclass('concord_witness'), 'INSERT') IS NOT TRUE
        THEN set_config('role', {{role}}, true) END,
    {MAKE_DURABLE}"""  # noqa: S608
# A write to a foreign table assigns no transaction id. Only its lock shows it, as in the SQL
# function `concord_reject_foreign_writes`, whose error would also stop a commit of one database.
_FIND_FOREIGN_WRITE = """
SELECT c.oid::regclass::text FROM pg_locks l
    JOIN pg_foreign_table f ON f.ftrelid = l.relation JOIN pg_class c ON c.oid = l.relation
WHERE l.pid = pg_backend_pid() AND (l.mode = 'RowExclusiveLock'
    OR l.mode = 'AccessExclusiveLock' AND age(c.xmin) > 0 AND age(f.xmin) > 0) LIMIT 1"""
_CAN_PREPARE = "SELECT current_setting('max_prepared_transactions') <> '0'"

# The setting changes only with a restart.
_can_prepare_by_session: WeakKeyDictionary[Any, bool] = WeakKeyDictionary()


@dataclass(frozen=True, slots=True, kw_only=True)
class WriteStatus:
    """What the commit needs to know about a database's open transaction."""

    is_written: bool
    can_prepare: bool = False
    is_read_committed: bool = False
    foreign_table: str | None = None
    """A foreign table that the transaction has written to."""
    session_pid: int | None = None
    """The server's process for this session, unless a pooler hides it."""


class BlockDatabase:
    """A connection for the duration of a block.

    Django's `atomic()` levels are open from the block's start to its end. The real transaction may
    be shorter: it begins with the first use, and a shared commit ends it before they are left.
    """

    def __init__(
        self,
        connection: Any,
        *,
        is_listed: bool,
        is_lazy: bool,
        on_join: Callable[["BlockDatabase"], None],
    ) -> None:
        self.alias: str = connection.alias
        self.connection = connection
        self.is_listed = is_listed
        """Whether ATOMIC_DATABASES has the database."""
        self.is_in_test_case = testcase.wraps(connection)
        self.has_seen_write = False
        """Whether the text of a statement showed a write. PostgreSQL itself knows of more."""
        self.has_messages = False
        """Whether the block's messages and tasks are here. Known only when the block ends."""
        self.may_be_durable = False
        """Whether PREPARE or COMMIT may have been sent."""
        self.refusal: Exception | None = None
        """The error with which the database refused that statement."""
        self.statement_started = 0.0
        self.inspection: PendingQuery | None = None
        self.was_ended = False
        """Whether the transaction has ended before Django's outermost level."""
        self.hooks: list[CommitHook] = []
        """The hooks of a transaction that is ending. Django forgets them if the session is lost."""
        self.entry_hooks: list[CommitHook] = []
        """The hooks that wrappers of `Atomic` registered when the outermost level was entered."""
        self._first_role: str | None = None
        self._first_row_changes = 0
        self._first_needs_rollback = connection.needs_rollback
        self._exits: list[Callable[..., object]] = []
        self._atomic_state: dict[str, Any] | None = None
        self._spare: ExitStack | None = None
        self._on_join: Callable[[BlockDatabase], None] | None = on_join
        self._lazy: LazyTransaction | None = None
        if is_lazy:
            self._postpone()

    @property
    def has_joined(self) -> bool:
        """Return whether the real transaction is open."""
        return not self.was_ended and (self._lazy is None or not self._lazy.is_waiting())

    @property
    def is_used(self) -> bool:
        """Return whether the transaction may have writes, without asking the server."""
        if not self.has_joined:
            return False
        if self.connection.vendor == "postgresql":
            return atomic_blocks.has_begun(self.connection)
        return self.has_seen_write or self._row_changes != self._first_row_changes

    def can_commit(self) -> bool:
        """Return whether the transaction has neither failed nor been marked for rollback."""
        if not self.has_joined:
            return not self.connection.needs_rollback
        return atomic_blocks.can_commit(self.connection)

    def expect_use(self) -> None:
        """Prepare a database that a level names, and that Django would therefore connect to."""
        if self._lazy is None:
            return
        if not self.is_listed or self.is_in_test_case or self.connection.vendor == "sqlite":
            self._lazy.begin()  # SQLite's BEGIN IMMEDIATE also serves as a lock
        elif not self.has_joined:
            patches.connect_on_session_access(self.connection)

    def _postpone(self) -> None:
        self._lazy = LazyTransaction(
            self.connection, self._note_join, is_nested=self.is_in_test_case
        )

    def _stop_postponing(self) -> None:
        if self._lazy is not None:
            self._lazy.stop()
            self._lazy = None

    def _note_join(self) -> None:
        self._first_row_changes = self._row_changes
        if self._on_join is not None:
            self._on_join(self)

    @property
    def _row_changes(self) -> int:
        """Return SQLite's count of changed rows, which includes those of Concord's stores."""
        return getattr(self.connection.connection, "total_changes", 0)

    def watch_statement(self, sql: object) -> None:
        """Note what a statement may change, before it runs."""
        self.statement_started = clock.monotonic()
        may_set_role = self._first_role is None and isinstance(sql, str) and _SETS_ROLE.match(sql)
        if may_set_role and self.connection.vendor == "postgresql":
            (self._first_role,) = atomic_blocks.run_unobserved(self.connection, "SHOW role")
        if not self.has_seen_write and isinstance(sql, str):
            if self.connection.vendor == "postgresql":  # where this is only a hint
                self.has_seen_write = sql.startswith(("INSERT", "UPDATE", "DELETE"))
            else:
                self.has_seen_write = sql_write_detection.writes(sql)

    def start_inspection(self) -> None:
        """Send the statements of `inspect`, unless they are running. This does not wait."""
        if self.inspection is None and self.connection.vendor == "postgresql":
            role = self._first_role or self.connection.settings_dict["OPTIONS"].get("assume_role")
            sql = _inspect_sql(role, resets_role=self._first_role is not None)
            self.inspection = PendingQuery(self.connection, sql)

    def stop_inspection(self) -> None:
        """Discard the reply to `start_inspection`, so that the transaction can roll back."""
        if self.inspection is not None:
            with suppress(django.db.Error):  # the session is gone then
                self.inspection.poll()
            self.inspection = None
            cancel_running_statement(self.connection)

    def inspect(self) -> WriteStatus:
        """Check deferred constraints, and read the transaction's status. Raises Django's errors."""
        self.start_inspection()
        if self.inspection is None:
            return WriteStatus(is_written=self.is_used)
        row = self.inspection.row()
        self.inspection = None
        is_written, can_prepare, is_read_committed, has_foreign_tables = [
            value == b"t" for value in row[:4]
        ]
        _can_prepare_by_session[self.connection.connection] = can_prepare
        pid = int(row[4] or 0)
        found: tuple[str, ...] = ()
        if has_foreign_tables:
            found = atomic_blocks.run_unobserved(self.connection, _FIND_FOREIGN_WRITE)
        return WriteStatus(
            is_written=is_written or bool(found),
            can_prepare=can_prepare,
            is_read_committed=is_read_committed,
            foreign_table=found[0] if found else None,
            session_pid=pid if pid == self.connection.connection.pgconn.backend_pid else None,
        )

    def can_prepare(self) -> bool:
        """Return whether the server prepares transactions. Each session is queried only once."""
        if self.connection.vendor != "postgresql":
            return False
        session = patches.session_of(self.connection)
        if session is None or session not in _can_prepare_by_session:
            with translate_timeouts(self.alias):
                (answer,) = atomic_blocks.run_unobserved(self.connection, _CAN_PREPARE)
            session = self.connection.connection
            _can_prepare_by_session[session] = answer
        return _can_prepare_by_session[session]

    # Django's levels

    @property
    def depth(self) -> int:
        """Return the number of levels that are open."""
        return len(self._exits)

    def enter(self, savepoint: bool = True) -> None:
        """Open a level, through every library that wraps `Atomic`."""
        level = transaction.Atomic(self.alias, savepoint, False)
        level.__enter__()
        self._exits.append(level.__exit__)
        if self.depth == 1:
            self.entry_hooks = self.connection.run_on_commit[:]
            if self._lazy is None:
                self._note_join()

    def adopt(self, leave: Callable[..., object]) -> None:
        """Add a level that is already open, and that `leave` exits."""
        self._exits.append(leave)

    def exit_through(self, leave: Callable[..., object]) -> None:
        """Replace the function that exits the innermost level."""
        self._exits[-1] = leave

    def exit(self, error: BaseException | None) -> None:
        """Leave the innermost level: commit it, or roll it back because of `error`."""
        leave = self._exits.pop()
        try:
            leave(*exception_info(error))
        except django.db.Error:
            # Django reconnects after a failed rollback. That failure must not replace `error`.
            if error is None:
                raise

    def roll_back(self, error: BaseException) -> None:
        """Leave every level that is still open, and the connection outside any transaction."""
        try:
            self.resume()
            self.reopen()
            with statement_deadline(self.alias) if self.has_joined else nullcontext():
                while self._exits:
                    self.exit(error)
        finally:
            self.release()
            database.close_if_in_transaction(self.alias)  # after a signal handler has raised
        if classify(error) is ErrorKind.READ_ONLY:
            expire_if_read_only(self.connection, has_failed=True)

    def release(self) -> None:
        """Return the connection to Django, after its last level."""
        if self.is_in_test_case and not self.has_joined:
            self.connection.needs_rollback = self._first_needs_rollback
        self._on_join = None
        self._stop_postponing()
        clear_block_limit(self.connection)

    # The real transaction

    def end_transaction(
        self, _kind: object = None, error: BaseException | None = None, *_: object
    ) -> None:
        """Commit, or roll back because of `error`, without leaving Django's outermost level.

        Until `reopen`, the connection is in autocommit mode and shows no `atomic()`.
        """
        self.resume()
        if self.was_ended:
            return
        has_joined = self.has_joined
        self._stop_postponing()
        self._atomic_state = patches.take_atomic_state(self.connection)
        self.was_ended = True
        if has_joined:
            atomic_blocks.end_unobserved(self.connection, commit=error is None)
        else:
            self.connection.autocommit = True

    def finish(self, error: BaseException | None) -> None:
        """Call `end_transaction` within a time limit. Only a failed commit raises an error."""
        self.resume()
        with statement_deadline(self.alias) if self.is_used else nullcontext():
            self.end_transaction(error=error)

    def discard(self) -> None:
        """Roll back the transaction, if it is still open."""
        with suppress(django.db.Error):  # the session is gone then, and its transaction with it
            self.finish(MustRollBack("the block is rolled back"))

    def reopen(self) -> None:
        """Show the outermost level again after `end_transaction`. Leaving it sends nothing."""
        if self._atomic_state is None:
            return
        self.release()
        database.close_if_in_transaction(self.alias)  # after a signal handler has raised
        connection: Any = connections[self.alias]
        self.connection = connection
        patches.restore_atomic_state(connection, self._atomic_state)
        self._atomic_state = None
        connection.run_on_commit = self.hooks
        connection.needs_rollback = False
        connection.closed_in_transaction = False
        self._postpone()

    def suspend(self) -> None:
        """Give the alias another session, so that other work stays out of the transaction."""
        self._spare = ExitStack()
        spare = atomic_blocks.swap_in_spare(self.connection)
        self._spare.callback(atomic_blocks.swap_back, self.connection, spare)
        self._spare.enter_context(borrowed_sessions(spare, urgent=True))

    def resume(self) -> None:
        """Undo `suspend`, if it is in effect."""
        if self._spare is not None:
            self._spare.close()
            self._spare = None


@lru_cache(maxsize=64)
def _inspect_sql(role: str | None, *, resets_role: bool) -> bytes:
    return _INSPECT.format(role=quote(role), resets_role=resets_role).encode()


def exception_info(error: BaseException | None) -> tuple[Any, Any, Any]:
    """Return the arguments of `__exit__` for `error`."""
    if error is None:
        return None, None, None
    return type(error), error, error.__traceback__
