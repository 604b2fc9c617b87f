"""One database of an open block: its `atomic()` levels, and whether it was written."""

from collections.abc import Callable
from contextlib import ExitStack, nullcontext, suppress
from functools import cached_property, partial
from typing import Any, Protocol

import django.db
from django.db import connections, transaction

from coordination.connections import sqlstates
from coordination.connections.database_errors import ErrorKind, classify, sqlstate_of
from coordination.connections.django_db import (
    atomic_blocks,
    database,
    early_connections,
    patches,
    testcase,
    transaction_events,
)
from coordination.connections.django_db.connection_state import LevelsLayer
from coordination.connections.django_db.deadlines import (
    clear_block_limit,
    statement_deadline,
)
from coordination.connections.django_db.lazy_transaction import LazyTransaction
from coordination.connections.django_db.lifecycle import expire_if_read_only, is_pooled
from coordination.connections.django_db.stray_writes import sql_text
from coordination.connections.django_db.transaction_events import CommitGroup, CommitHook
from coordination.connections.shared_connections import borrowed_sessions
from coordination.kernel import sql_write_detection
from coordination.runtime import clock
from coordination.transactions.block.inspection import Inspector
from coordination.transactions.branches.xa_attempt import MustRollBack
from coordination.transactions.core.block_states import (
    ENDED,
    JOINED,
    RELEASED,
    REOPENED,
    SUSPENDED,
    UNUSED,
    DatabaseState,
    move,
)


class Block(Protocol):
    """What a database reports to its block."""

    pid: int

    def on_join(self, member: BlockDatabase) -> None: ...

    def on_statement(self, member: BlockDatabase, sql: object) -> None: ...


class BlockDatabase:
    """A connection for the duration of a block.

    Django's `atomic()` levels are open from the block's start to its end. The real transaction may
    be shorter: it begins with the first use, and a shared commit ends it before they are left.
    `core.block_states` has the states.
    """

    def __init__(
        self, connection: Any, block: Block, *, is_listed: bool, is_lazy: bool, is_follower: bool
    ) -> None:
        self.alias: str = connection.alias
        self.connection = connection
        self.state: DatabaseState = UNUSED
        self._layers = patches.state_of(connection)
        self.events = transaction_events.of(connection)
        self.is_listed = is_listed
        """Whether ATOMIC_DATABASES has the database."""
        self.is_follower = is_follower
        """Whether only that setting has put the database into the block."""
        self.is_in_test_case = testcase.wraps(connection)
        self.written_depth = 0
        """The deepest open level in which the text of a statement showed a write."""
        self._applied_levels: set[int] = set()
        """The open levels that have a write which has not failed, by the text of statements."""
        self._is_first_write = False
        """Whether the latest statement has added its level to those."""
        self.has_messages = False
        """Whether the block's messages and tasks are here. Known only when the block ends."""
        self.is_named = False
        """Whether a level of the block has named the database."""
        self.stage = 0
        """Its place in Django's order of commits: the count of exits up to its own last one."""
        self.may_be_durable = False
        """Whether PREPARE or COMMIT may have been sent."""
        self.refusal: Exception | None = None
        """The error with which the database refused that statement."""
        self.statement_started = 0.0
        self.hooks: list[CommitHook] = []
        """The hooks of a transaction that is ending. Django forgets them if the session is lost."""
        self.entry_hooks: list[CommitHook] = []
        """The hooks that wrappers of `Atomic` registered when the outermost level was entered."""
        self._block: Block | None = block
        self._pid = block.pid
        self._error: BaseException | None = None
        self._older_rollback_error = connection.rollback_exc
        self._first_row_changes = 0
        self._first_needs_rollback = connection.needs_rollback
        self._exits: list[Callable[..., object]] = []
        self._hidden_level: patches.AtomicState | None = None
        self._unlogged_end: str | None = None
        self._spare: ExitStack | None = None
        self._lazy: LazyTransaction | None = None
        if is_lazy:
            self._postpone()

    def attach(self, group: CommitGroup, levels: LevelsLayer) -> None:
        """Route the connection's hooks, statements and errors to the block."""
        self.events.group = group
        self.events.is_follower = self.is_follower
        self._layers.levels = levels
        self._layers.member = self

    def detach(self) -> None:
        """Let the connection act by itself again."""
        self.events.group = None
        self.events.is_follower = False
        self._layers.levels = None
        self._layers.member = None
        self._block = None

    @cached_property
    def inspector(self) -> Inspector:
        """The queries about the transaction."""
        return Inspector(self.connection)

    @property
    def has_joined(self) -> bool:
        """Return whether the real transaction is open."""
        if self.state is UNUSED and self._lazy is not None:
            self._lazy.is_waiting()  # which notices a statement that has bypassed Django
        return self.state in (JOINED, SUSPENDED)

    @property
    def was_ended(self) -> bool:
        """Return whether the real transaction has ended."""
        return self.state in (ENDED, REOPENED, RELEASED)

    @property
    def has_seen_write(self) -> bool:
        """Return whether the text of a statement showed a write. PostgreSQL knows of more."""
        return self.written_depth > 0

    @property
    def has_applied_write(self) -> bool:
        """Return whether the text of a statement that succeeded in this level showed a write."""
        return self.depth in self._applied_levels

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
        self.is_named = True
        if self._lazy is None:
            return
        if not self.is_listed or self.is_in_test_case or self.connection.vendor == "sqlite":
            self._lazy.begin()  # SQLite's BEGIN IMMEDIATE also serves as a lock
        else:
            self._lazy.is_use_expected = True
            self.take_pooled_connection()

    def take_pooled_connection(self) -> None:
        """Take a connection from Django's pool now, so that pools are taken in Django's order."""
        connection = self.connection
        if patches.session_of(connection) is None and is_pooled(connection):
            attempt = partial(early_connections.connect, connection)
            self.connect_early(partial(early_connections.take, connection, attempt))

    def connect_early(self, connect: Callable[[], None]) -> None:
        """Run `connect` if the database has not joined the block. It does not join by that."""
        if self._lazy is not None and self.connection.vendor == "postgresql":
            self._lazy.connect_early(connect)

    @property
    def has_empty_transaction(self) -> bool:
        """Return whether the database is joining with a transaction that has had no statement."""
        return self._lazy is not None and self._lazy.has_empty_transaction

    def _postpone(self) -> None:
        self._lazy = LazyTransaction(
            self.connection,
            self._note_join,
            self._undo_join,
            is_nested=self.is_in_test_case,
            pid=self._pid,
        )
        self._lazy.logs_transaction = not self.is_follower

    def _stop_postponing(self) -> None:
        if self._lazy is not None:
            self._lazy.stop()
            self._lazy = None

    def _note_join(self) -> None:
        if self.state is not UNUSED:  # a library's hook uses a reopened level
            return
        self.state = move(self.state, JOINED)
        self._error = None
        self._first_row_changes = self._row_changes
        if self._block is not None:
            self._block.on_join(self)

    def _undo_join(self) -> None:
        if self.state is JOINED:
            self.state = move(self.state, UNUSED)

    @property
    def _row_changes(self) -> int:
        """Return SQLite's count of changed rows, which includes those of Concord's stores."""
        return getattr(self.connection.connection, "total_changes", 0)

    def watch_statement(self, sql: object) -> None:
        """Note what a statement may change, before it runs."""
        self.statement_started = clock.monotonic()
        if self._block is not None:
            self._block.on_statement(self, sql)
        self._is_first_write = (
            not self.has_applied_write
            and isinstance(sql, str)
            and sql_write_detection.is_plain_write(sql)
        )
        if self._is_first_write:
            self._applied_levels.add(self.depth)
        if not isinstance(sql, str):
            if sql is not None and self.connection.vendor == "postgresql":
                self.inspector.watch(sql_text(sql, self.connection))
            return
        if self.connection.vendor == "postgresql":
            self.inspector.watch(sql)
            writes = sql.startswith(("INSERT", "UPDATE", "DELETE"))  # only a hint here
        else:
            vendor = self.connection.vendor
            writes = self.written_depth < self.depth and sql_write_detection.writes(sql, vendor)
        if writes:
            self.written_depth = len(self._exits)

    # Errors

    def note_error(self, error: BaseException) -> None:
        """Remember an error of the database, unless it merely follows from the previous one."""
        if self._is_first_write:
            self._applied_levels.discard(self.depth)
        is_lost = self.state is JOINED and classify(self._error) is ErrorKind.UNREACHABLE
        if not is_lost and sqlstate_of(error) != sqlstates.IN_FAILED_TRANSACTION:
            self._error = error
        self._older_rollback_error = self.connection.rollback_exc

    def lost_session_error(self) -> BaseException | None:
        """Return the error with which the database has lost the block's transaction, if it has."""
        is_lost = self.state is JOINED and classify(self._error) is ErrorKind.UNREACHABLE
        return self._error if is_lost and not self.can_commit() else None

    def has_raised(self, error: BaseException) -> bool:
        """Return whether `error` is this database's."""
        return error is self._error

    def latest_error(self) -> BaseException | None:
        """Return the latest error of the database, or of the ORM while it used the database."""
        of_orm: BaseException | None = self.connection.rollback_exc
        if of_orm is not self._older_rollback_error:
            return of_orm
        if self._error is None and transaction_events.has_failed(self.connection):
            # The statement has bypassed Django's cursor, as COPY does.
            return django.db.DatabaseError(self.connection.connection.pgconn.get_error_message())
        return self._error

    # Django's levels

    @property
    def depth(self) -> int:
        """Return the number of levels that are open."""
        return len(self._exits)

    def enter(self, *, savepoint: bool, is_named: bool) -> None:
        """Open a level.

        Args:
            savepoint: as for `atomic()`.
            is_named: the project has asked for this level, so its savepoint counts as a query.
        """
        level = transaction.Atomic(self.alias, savepoint, False)
        if (lazy := self._lazy) is None:
            level.__enter__()
        else:
            try:
                lazy.logs_savepoints = is_named
                level.__enter__()
            finally:
                lazy.logs_savepoints = True
        self.adopt(level.__exit__)

    def enter_if_unused(self, *, savepoint: bool, is_named: bool) -> bool:
        """Like `enter`, but unseen by wrappers of `Atomic`. Return False if `enter` is needed."""
        level = transaction.Atomic(self.alias, savepoint, False)
        if self._lazy is None or not self._lazy.enter_unused(level, is_logged=is_named):
            return False
        self.adopt(level.__exit__)
        return True

    def adopt(self, leave: Callable[..., object]) -> None:
        """Add a level that is already open, and that `leave` exits."""
        self._exits.append(leave)
        if len(self._exits) == 1:
            self.entry_hooks = self.connection.run_on_commit[:]
            if self._lazy is None:
                self._note_join()

    def exit_through(self, leave: Callable[..., object]) -> None:
        """Replace the function that exits the innermost level."""
        self._exits[-1] = leave

    def exit_if_unused(self, error: BaseException | None) -> bool:
        """Like `exit`, but unseen by wrappers of `Atomic`. Return False if `exit` is needed."""
        if self.state is not UNUSED or self._lazy is None or not self._exits:
            return False
        if not self._lazy.exit_unused(has_failed=error is not None):
            return False
        self._exits.pop()
        return True

    def exit(self, error: BaseException | None) -> None:
        """Leave the innermost level: commit it, or roll it back because of `error`."""
        self._is_first_write = False
        if self.has_applied_write:
            self._applied_levels.remove(self.depth)
            if error is None:
                self._applied_levels.add(self.depth - 1)
        leave = self._exits.pop()
        self.written_depth = min(self.written_depth, len(self._exits))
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
        if self.is_in_test_case and self.state is UNUSED:
            self.connection.needs_rollback = self._first_needs_rollback
        self.state = move(self.state, RELEASED)
        self._error = None
        self._stop_postponing()
        if self._layers.block_limit is not None:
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
        self._hidden_level = patches.take_atomic_state(self.connection)
        self.state = move(self.state, ENDED)
        if not has_joined:
            self.connection.autocommit = True
            return
        end = partial(atomic_blocks.end_unobserved, self.connection, commit=error is None)
        patches.run_unlogged(self.connection, end)
        self._unlogged_end = "COMMIT" if error is None else "ROLLBACK"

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
        if self._hidden_level is None:
            return
        clear_block_limit(self.connection)
        database.close_if_in_transaction(self.alias)  # after a signal handler has raised
        connection: Any = connections[self.alias]
        self.connection = connection
        self._layers = patches.state_of(connection)
        patches.restore_atomic_state(connection, self._hidden_level)
        self._hidden_level = None
        if self.state is ENDED:  # unless a signal handler raised in `end_transaction`
            self.state = move(self.state, REOPENED)
        if self._unlogged_end is not None and not self.is_follower:
            patches.log_statement(connection, self._unlogged_end)
        connection.run_on_commit = self.hooks
        connection.needs_rollback = False
        connection.closed_in_transaction = False
        self._postpone()

    def suspend(self) -> None:
        """Give the alias another session, so that other work stays out of the transaction."""
        self.state = move(self.state, SUSPENDED)
        self._spare = ExitStack()
        spare = atomic_blocks.swap_in_spare(self.connection)
        self._spare.callback(atomic_blocks.swap_back, self.connection, spare)
        self._spare.enter_context(borrowed_sessions(spare, urgent=True))

    def resume(self) -> None:
        """Undo `suspend`, if it is in effect."""
        if self._spare is not None:
            self._spare.close()
            self._spare = None
        if self.state is SUSPENDED:
            self.state = move(self.state, JOINED)


def exception_info(error: BaseException | None) -> tuple[Any, Any, Any]:
    """Return the arguments of `__exit__` for `error`."""
    if error is None:
        return None, None, None
    return type(error), error, error.__traceback__
