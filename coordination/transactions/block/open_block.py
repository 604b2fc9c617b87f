"""The state of a thread's outermost `distributed_atomic()` block, and how the block ends."""

import math
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial
from typing import Any

import django.db
from django.db import connections

from coordination import runtime
from coordination.connections.django_db import atomic_blocks, database, patches, transaction_events
from coordination.connections.django_db.deadlines import custom_deadline
from coordination.connections.django_db.errors import DatabaseOutcomeUnknown, is_connection_error
from coordination.connections.django_db.transaction_events import DetachedCallbacks, WriteTracker
from coordination.exceptions import InvalidArgument, TransactionAborted
from coordination.runtime import clock, deadlines
from coordination.transactions.block import deadlock_check
from coordination.transactions.block.databases import BlockDatabase, WriteStatus
from coordination.transactions.block.handle import AtomicTransaction
from coordination.transactions.branches.xa_attempt import TIMEOUT_MS_MAX, MustRollBack

# SET takes no snapshot, so the project can still choose an isolation level.
_LIMIT_IDLE_TIME = "SET LOCAL idle_in_transaction_session_timeout = %s"


def current() -> "OpenBlock | None":
    """Return this thread's open block, or None."""
    runtime.check_fork()
    for connection in connections.all(initialized_only=True):
        if connection.in_atomic_block:
            group = transaction_events.of(connection).group
            if isinstance(group, OpenBlock):
                return group
    return None


class OpenBlock:
    """The outermost block. A nested block is one more level on each of its databases."""

    def __init__(self, *, name: str, deadline_ms: int | None) -> None:
        self._name = name
        self._deadline_s = math.inf if deadline_ms is None else deadline_ms / 1000
        self._due = clock.monotonic() + self._deadline_s
        self._databases: dict[str, BlockDatabase] = {}
        self._depth = 0
        self._patches = ExitStack()
        self._registered_hooks: list[transaction_events.CommitHook] = []
        self._callbacks = DetachedCallbacks()
        self._trackers: list[WriteTracker] = []
        self.handle = AtomicTransaction(name, self._databases)

    def enter(self, aliases: Sequence[str], *, savepoint: bool) -> None:
        """Open one level. A database that is new stays in the block until the outermost ends."""
        for alias in atomic_blocks.open_aliases():
            # A rollback of that atomic() would undo only one database's part of this level.
            if alias not in self._databases or self._databases[alias].has_inner_savepoint:
                raise _inside_atomic_error(alias)
        deadlines.run(partial(self._enter, aliases, savepoint), until=self._cleanup_due)

    def exit(self, error: BaseException | None) -> None:
        """Leave one level, which `error` has ended, if any."""
        self._depth -= 1
        if self._depth:
            self._exit_savepoints(error)
        elif any(member.is_in_test_case for member in self._databases.values()):
            self._exit_in_test_case(error)
        else:
            self._exit_outermost(error)

    def database_for_messages(self, preferred: str | None) -> str:
        """Return the database whose commit publishes a message: `preferred`, if it takes part."""
        member = self._databases.get(preferred or "") or max(
            self._databases.values(),
            key=lambda member: (member.has_inner_savepoint, member.has_seen_write, member.is_used),
        )
        member.has_messages = True
        return member.alias

    # Entering

    def _enter(self, aliases: Sequence[str], savepoint: bool) -> None:
        with ExitStack() as undo:
            if not self._depth:
                undo.callback(self._close)
            for alias in aliases:
                if alias not in self._databases:
                    self._join(alias)
            for member in self._databases.values() if self._depth else ():
                member.enter(savepoint=savepoint)
                undo.push(member.exit)
            self._depth += 1
            undo.pop_all()

    def _join(self, alias: str) -> None:
        member = BlockDatabase(alias)
        connection = member.connection
        events = transaction_events.of(connection)
        if events.group is self:  # a test may give two aliases one connection
            return
        if database.in_transaction(alias) and not member.is_in_test_case:
            raise _inside_atomic_error(alias)
        check = partial(deadlock_check.check, member, self._databases.values())
        limit_s = self._deadline_s + deadlines.CLEANUP_S
        self._patches.enter_context(custom_deadline(connection, limit_s, check, until=self._due))
        member.enter(savepoint=True)
        self._databases[alias] = member
        self._patches.callback(setattr, events, "group", None)
        events.group = self
        self._patches.enter_context(connection.execute_wrapper(member.watch_statement))
        patches.intercept_on_commit(connection, partial(self._on_commit, connection))
        self._patches.callback(patches.restore_on_commit, connection)
        if (
            self._due < math.inf
            and connection.vendor == "postgresql"
            and not member.is_in_test_case
        ):
            # The server then frees the rows of a caller that is frozen or gone.
            limit_ms = min(int(limit_s * 1000), TIMEOUT_MS_MAX)
            atomic_blocks.run_unobserved(connection, _LIMIT_IDLE_TIME, limit_ms)
        for _ in range(1, self._depth):
            member.enter(savepoint=True)

    def _on_commit(self, connection: Any, func: Callable[[], object], robust: bool = False) -> None:
        type(connection).on_commit(connection, func, robust)
        self._registered_hooks += connection.run_on_commit[-1:]

    # Leaving

    def _exit_savepoints(self, error: BaseException | None) -> None:
        members = self._databases.values()
        if error is None and any(member.connection.needs_rollback for member in members):
            error = MustRollBack("one database was marked for rollback")
        levels = ExitStack()
        # A failed transaction goes first: it cannot release its savepoint, so all roll back.
        for member in sorted(members, key=lambda member: not _can_commit(member)):
            levels.push(member.exit)
        levels.__exit__(None if error is None else type(error), error, None)

    def _exit_in_test_case(self, error: BaseException | None) -> None:
        try:
            if self._wants_commit(error):
                self.handle._run_in_place()
        except BaseException as failure:
            error = failure
            raise
        finally:
            self.handle._close()
            with self._patches:
                self._exit_savepoints(error)

    def _exit_outermost(self, error: BaseException | None) -> None:
        committed = False
        try:
            if self._wants_commit(error):
                self._commit()
                committed = True
        finally:
            try:
                if not committed:  # no lock may be released before every database has rolled back
                    self._detach()
                deadlines.run(partial(self._close, committed=committed), until=self._cleanup_due)
                for tracker in self._trackers:
                    tracker.finish(committed=committed)
            finally:
                self.handle._run_callbacks(self._callbacks, committed=committed)

    def _wants_commit(self, error: BaseException | None) -> bool:
        """Return whether the block's code asks for a commit. Raises TransactionAborted if late."""
        wants_commit = error is None and all(map(_can_commit, self._databases.values()))
        may_be_timeout = isinstance(error, django.db.OperationalError) or is_connection_error(error)
        if (wants_commit or may_be_timeout) and clock.monotonic() >= self._due:
            reason = f"its deadline of {self._deadline_s:g} s passed"
            raise TransactionAborted(
                f"transaction {self._name!r} was aborted: {reason}", name=self._name, reason=reason
            ) from error
        return wants_commit

    def _commit(self) -> None:
        deadlines.run(self.handle._run_in_place, until=self._cleanup_due)
        written = self._find_written()
        for member in written:
            transaction_events.announce_commit(member.connection)
        self._detach()
        if len(written) > 1 or self.handle._has_branches:
            self._patches.close()
            self.handle._transaction.commit(written, due=self._due)
        else:
            for member in written:
                deadlines.run(partial(_commit_alone, member), until=self._cleanup_due)

    def _find_written(self) -> dict[BlockDatabase, WriteStatus]:
        """Return the databases that take part. The only possible one needs no inspection."""
        used = [member for member in self._databases.values() if member.is_used]
        used.sort(key=lambda member: member.has_seen_write)
        written: dict[BlockDatabase, WriteStatus] = {}
        for member in used:
            if member is used[-1] and not written and not self.handle._has_branches:
                return {member: WriteStatus(is_written=True)}
            status = member.inspect()
            if status.is_written:
                written[member] = status
        return written

    def _detach(self) -> None:
        """Take over what waits for the end of each database's transaction."""
        for member in self._databases.values():
            self._callbacks.take_from(member.connection)
            events = transaction_events.of(member.connection)
            events.before_commit.clear()
            if (tracker := events.take_tracker()) is not None:
                self._trackers.append(tracker)
        # Django rebuilds a hook's tuple at a savepoint rollback, but keeps its set of savepoints.
        order = {id(hook[0]): number for number, hook in enumerate(self._registered_hooks)}
        self._callbacks.hooks.sort(key=lambda hook: order.get(id(hook[0]), 0))

    def _close(self, *, committed: bool = False) -> None:
        """End the transactions that are still open. After a commit, those have no writes."""
        self.handle._close()
        with self._patches, ExitStack() as stack:
            for member in self._databases.values():
                stack.callback(_close_database, member, committed=committed)

    @property
    def _cleanup_due(self) -> float:
        return max(self._due, clock.monotonic()) + deadlines.CLEANUP_S / 2


def _can_commit(member: BlockDatabase) -> bool:
    return atomic_blocks.can_commit(member.connection)


def _commit_alone(member: BlockDatabase) -> None:
    try:
        member.exit()
    except django.db.Error as error:
        if not is_connection_error(error):
            raise
        raise DatabaseOutcomeUnknown(
            f"database {member.alias!r} did not confirm the commit: {error}", store=member.alias
        ) from error.__cause__


def _close_database(member: BlockDatabase, *, committed: bool) -> None:
    try:
        member.finish(committed=committed)
    except BaseException:
        committed = False
        raise
    finally:
        if not committed and not member.is_in_test_case:
            database.close_if_in_transaction(member.alias)  # after a signal handler has raised


def _inside_atomic_error(alias: str) -> InvalidArgument:
    return InvalidArgument(
        f"distributed_atomic() cannot begin inside atomic() of database {alias!r}, or with its "
        "autocommit off, because that transaction could end by itself. Replace the outer "
        f"atomic() with distributed_atomic({alias!r}, ...). With ATOMIC_REQUESTS, decorate the "
        f"view with @distributed_atomic({alias!r}, ...) or @transaction.non_atomic_requests.",
        store=alias,
    )
