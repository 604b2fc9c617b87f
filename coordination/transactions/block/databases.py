"""One database of an open block: its `atomic()` levels, and whether it was written."""

import re
from collections.abc import Callable
from contextlib import ExitStack, nullcontext, suppress
from dataclasses import dataclass
from itertools import takewhile
from typing import Any

import django.db
from django.db import connections, transaction

from coordination.connections.django_db import atomic_blocks, testcase
from coordination.connections.django_db.deadlines import statement_deadline
from coordination.connections.shared_connections import borrowed_sessions
from coordination.kernel import sql_write_detection
from coordination.runtime import clock
from coordination.transactions.branches.xa_attempt import MustRollBack

# Only the role that prepares a branch may finish it, so that must be the session's usual role.
_SETS_ROLE = re.compile(r"\s*(SET\s+(LOCAL\s+)?ROLE|SELECT\s+set_config)", re.IGNORECASE)
# Deferred triggers belong to the project, so they run before its settings are reset. A setting is
# reset, for this transaction, only if it would hide Concord's tables or weaken the commit.
_INSPECT = """
SET CONSTRAINTS ALL IMMEDIATE;
SELECT pg_current_xact_id_if_assigned() IS NOT NULL,
    current_setting('max_prepared_transactions') <> '0',
    current_setting('transaction_isolation') IN ('read committed', 'read uncommitted'),
    CASE WHEN to_regclass('concord_witness') IS NULL THEN set_config('search_path', NULL, true) END,
    CASE WHEN %s OR has_table_privilege(to_regclass('concord_witness'), 'INSERT') IS NOT TRUE
        THEN set_config('role', %s, true) END,
    CASE WHEN current_setting('synchronous_commit') = 'off'
        THEN set_config('synchronous_commit', NULL, true) END"""


@dataclass(frozen=True, slots=True, kw_only=True)
class WriteStatus:
    """What the commit needs to know about a database's open transaction."""

    is_written: bool
    can_prepare: bool = False
    is_read_committed: bool = False


class BlockDatabase:
    """A connection for the duration of a block."""

    def __init__(self, alias: str) -> None:
        self.alias = alias
        self.connection: Any = connections[alias]
        self.is_in_test_case = testcase.is_open(alias)
        self.has_seen_write = False
        """Whether the text of a statement showed a write. PostgreSQL itself knows of more."""
        self.has_messages = False
        self.may_be_durable = False
        """Whether PREPARE or COMMIT may have been sent."""
        self.refusal: Exception | None = None
        """The error with which the database refused that statement."""
        self.statement_started = clock.monotonic()
        self._first_role: str | None = None
        self._first_row_changes = 0
        self._levels: list[transaction.Atomic] = []
        self._spare = ExitStack()

    @property
    def is_used(self) -> bool:
        """Return whether the transaction may have writes, without asking the server."""
        if self.connection.vendor == "postgresql":
            return atomic_blocks.has_begun(self.connection)
        return self.has_seen_write or self._row_changes != self._first_row_changes

    @property
    def has_inner_savepoint(self) -> bool:
        """Return whether a plain `atomic()` inside the block can roll back by itself."""
        inner = takewhile(
            lambda block: block not in self._levels, self.connection.atomic_blocks[::-1]
        )
        return any(block.savepoint for block in inner)

    @property
    def _row_changes(self) -> int:
        """Return SQLite's count of changed rows, which includes those of Concord's stores."""
        return getattr(self.connection.connection, "total_changes", 0)

    def watch_statement(self, execute: Callable[..., Any], sql: Any, *args: Any) -> Any:
        """Note what a statement may change. This is one of Django's `execute_wrappers`."""
        self.statement_started = clock.monotonic()
        may_set_role = self._first_role is None and isinstance(sql, str) and _SETS_ROLE.match(sql)
        if may_set_role and self.connection.vendor == "postgresql":
            (self._first_role,) = atomic_blocks.run_unobserved(self.connection, "SHOW role")
        if not self.has_seen_write and isinstance(sql, str):
            if self.connection.vendor == "postgresql":  # where this is only a hint
                self.has_seen_write = sql.startswith(("INSERT", "UPDATE", "DELETE"))
            else:
                self.has_seen_write = sql_write_detection.writes(sql)
        return execute(sql, *args)

    def inspect(self) -> WriteStatus:
        """Check deferred constraints, and read the transaction's status. Raises Django's errors."""
        if self.connection.vendor != "postgresql":
            return WriteStatus(is_written=self.is_used)
        role = self._first_role or self.connection.settings_dict["OPTIONS"].get("assume_role")
        row = atomic_blocks.run_unobserved(
            self.connection, _INSPECT, self._first_role is not None, role
        )
        return WriteStatus(is_written=row[0], can_prepare=row[1], is_read_committed=row[2])

    def enter(self, *, savepoint: bool) -> None:
        """Begin the transaction, or a savepoint in it."""
        level = transaction.atomic(using=self.alias, savepoint=savepoint)
        level.__enter__()
        if not self._levels:
            self._first_row_changes = self._row_changes
        self._levels.append(level)

    def exit(self, _kind: object = None, error: BaseException | None = None, *_: object) -> None:
        """Leave the innermost level, if any: commit it, or roll it back because of `error`."""
        self.resume()
        if not self._levels:
            return
        level = self._levels.pop()
        if error is None:
            level.__exit__(None, None, None)
            return
        # Django reconnects after a failed rollback. That failure must not replace `error`.
        with suppress(django.db.Error):
            level.__exit__(type(error), error, None)

    def finish(self, *, committed: bool) -> None:
        """End the transaction if it is still open. Only one without writes is committed here."""
        self.resume()
        error = None if committed else MustRollBack("the block is rolled back")
        while self._levels:
            is_untouched = committed and not self.is_used  # which sends nothing
            limit = nullcontext() if is_untouched else statement_deadline(self.alias)
            with suppress(django.db.Error), limit:
                self.exit(error=error)

    def suspend(self) -> None:
        """Give the alias another session, so that other work stays out of the transaction."""
        spare = atomic_blocks.swap_in_spare(self.connection)
        self._spare.callback(atomic_blocks.swap_back, self.connection, spare)
        self._spare.enter_context(borrowed_sessions(spare, urgent=True))

    def resume(self) -> None:
        """Undo `suspend`, if it is in effect."""
        self._spare.close()
