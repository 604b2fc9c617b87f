"""The state of a thread's outermost block, which `distributed_atomic()` or `atomic()` has begun.

Each level of a block is one of Django's `Atomic` objects on each of its databases, so libraries
that wrap `Atomic` see every database. `levels` keeps them in step, `databases` postpones each real
transaction until its first use, and `ending` commits or rolls back. A listed database gets no
levels while it is `dormant`.
"""

import logging
import math
import os
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import cached_property, partial
from types import FrameType
from typing import Any

import django.db
from django.db import connections
from django.utils.asyncio import async_unsafe

from coordination import runtime
from coordination.connections.database_errors import is_transient
from coordination.connections.django_db import (
    atomic_blocks,
    guard_scopes,
    patches,
    testcase,
    transaction_events,
)
from coordination.connections.django_db.deadlines import set_block_limit
from coordination.connections.django_db.errors import DeadlockDetected, as_database_error
from coordination.connections.django_db.patches import AtomicMethods
from coordination.connections.django_db.stray_writes import WriteWatch
from coordination.connections.django_db.transaction_events import OutboxWrite
from coordination.exceptions import CoordinationError, InvalidArgument
from coordination.runtime import clock, deadlines
from coordination.transactions.block import (
    deadlock_check,
    labels,
    listed_databases,
    unrecorded_endings,
)
from coordination.transactions.block.databases import BlockDatabase, exception_info
from coordination.transactions.block.ending import BlockEnding, cleanup_due
from coordination.transactions.block.handle import AtomicTransaction, enlistments_of
from coordination.transactions.block.keep_alive import KeepAlive
from coordination.transactions.block.levels import Levels
from coordination.transactions.block.messages import BlockMessages
from coordination.transactions.block.pool_order import PoolOrder
from coordination.transactions.block.visibility import Visibility
from coordination.transactions.branches.xa_attempt import TIMEOUT_MS_MAX
from coordination.transactions.core.endings import EndingCount
from coordination.transactions.endings import error_lines, reporter
from coordination.transactions.errors import aborted_error

logger = logging.getLogger(__name__)

# SET takes no snapshot, so the project can still choose an isolation level.
_LIMIT_IDLE_TIME = "SET LOCAL idle_in_transaction_session_timeout = %s"


def of(connection: Any) -> OpenBlock | None:
    """Return the open block that has the connection, or None."""
    group = transaction_events.group_of(connection)
    return group if isinstance(group, OpenBlock) else None


def enclosing(aliases: Sequence[str]) -> OpenBlock | None:
    """Return the block in which a `distributed_atomic()` on `aliases` nests, or None.

    Raises InvalidArgument inside a transaction that could end without that block.
    """
    runtime.check_fork()
    listed = listed_databases.aliases()
    # A block on listed databases may begin wherever atomic() may.
    is_listed = all(alias in listed for alias in aliases)
    block = None
    for alias in sorted(atomic_blocks.open_aliases(), key=lambda alias: alias not in aliases):
        found = of(connections[alias])
        block = block or found
        if (found is None or found is not block) and (alias in listed or not is_listed):
            raise _inside_atomic_error(alias)
    return block


class OpenBlock:
    """The outermost block. It has a `name` if it is explicit, and an `origin` if it is not."""

    def __init__(
        self,
        *,
        name: str | None = None,
        origin: FrameType | None = None,
        deadline_ms: int | None = None,
    ) -> None:
        self.pid = os.getpid()
        self._name = name
        self._origin = origin
        self._is_explicit = origin is None
        self._deadline_s = math.inf if deadline_ms is None else deadline_ms / 1000
        self._due = clock.monotonic() + self._deadline_s
        self._levels = Levels()
        self._messages = BlockMessages()
        self._joined = self._levels.joined
        self._keep_alive = KeepAlive(self._joined, due=self._due)
        self._visibility = Visibility(self._levels)
        self._pool_order = PoolOrder(self._levels, origin or name)
        self._join_callbacks: list[Callable[[Any], None]] = []
        self._write_watch: WriteWatch | None = None
        self._watched_depth = 0
        self._request_aliases: Sequence[str] = ()
        self._listed_order: Sequence[str] = ()
        """The aliases that an `atomic()` began with, if some of them were dormant."""
        self._handle: AtomicTransaction | None = None
        self._is_open = True
        self._deadlock = ""
        patches.before_each_statement(_watch_statement)
        patches.after_each_error(_note_error)

    @property
    def databases(self) -> dict[str, BlockDatabase]:
        """The block's databases, apart from the dormant ones."""
        return self._levels.members

    @cached_property
    def name(self) -> str:
        """The label on the dashboard."""
        return self._name or labels.of_atomic(self._origin)

    def set_name(self, function_name: str) -> None:
        """Label the block after the function for which Concord has begun it."""
        self._name = self._name or labels.shorten(function_name)

    def call_on_join(self, callback: Callable[[Any], None]) -> None:
        """Call `callback(connection)` whenever the code of the block makes a database join."""
        self._join_callbacks.append(callback)

    def call_after_savepoint(self, callback: Callable[[], None]) -> None:
        """Call `callback` once every database has finished the current rollback to a savepoint."""
        self._levels.after_savepoint.append(callback)

    @property
    def handle(self) -> AtomicTransaction:
        """What `as tx` gives. It needs the name, which a plain commit of `atomic()` does not."""
        if self._handle is None:
            self._levels.dormant.wake_all()  # a participant or a queue may name any of them
            self._handle = AtomicTransaction(self.name, self.databases)
        return self._handle

    def can_commit(self) -> bool:
        """Return whether no database has failed or is marked for rollback."""
        return all(map(BlockDatabase.can_commit, self.databases.values()))

    def database_for_messages(self, preferred: str | None) -> str:
        """Return the database whose commit publishes a message: `preferred`, if it takes part."""
        if preferred is not None and self._levels.covers(preferred):
            return preferred
        member = max(
            self.databases.values(), key=lambda member: (member.has_seen_write, member.is_used)
        )
        return member.alias

    def claim_queues(self, using: str) -> bool:
        """Return whether a message may bypass the outbox, to a queue in the database `using`."""
        return self._messages.claim_queues(self._levels.member(using))

    def add_outbox_write(self, write: OutboxWrite) -> None:
        """Note outbox rows, which the commit may move to another database."""
        self._messages.outbox_writes.append(write)

    def note_acquisition(self, store: str) -> None:
        """Note that the block has acquired a lock that is stored in this database."""
        if self._levels.covers(store):
            self._visibility.note_acquisition(store)

    def nested_durable_error(self) -> RuntimeError:
        """Return Django's error for `durable=True` inside this block, with the reason."""
        message = "A durable atomic block cannot be nested within another atomic block."
        if any(member.is_listed for member in self.databases.values()):
            message += (
                " With COORDINATION['ATOMIC_DATABASES'], an atomic() on one listed database is "
                "open on all of them. Move the durable block out of the outer one, or take its "
                "database off that list."
            )
        return RuntimeError(message)

    # Entering

    @async_unsafe
    def begin_atomic(self, atomic: Any, listed: Sequence[Any], inner: AtomicMethods) -> None:
        """Begin the block for Django's `atomic`, which names the first connection of `listed`."""
        try:
            levels = self._levels
            if levels.is_observed or testcase.wraps(listed[0]):
                self._add_listed(listed)
            else:
                self._add(listed[0], is_listed=True)
                self._listed_order = [connection.alias for connection in listed]
                levels.dormant.watch(listed[1:], self._add_woken)
            if aliases := listed_databases.take_request_aliases():
                self._request_aliases = list(filter(levels.covers, aliases))
            self.enter_atomic(atomic, listed[0], inner)
            self._begin_under_locks(listed[0])
        except BaseException as error:
            self.abandon(error)
            raise

    def _begin_under_locks(self, connection: Any) -> None:
        """Attach the guards to one database. The commit gives each to the one that checks it."""
        guard_scopes.begin_transaction(self)
        guard_scopes.attach(connection)

    def enter_atomic(self, atomic: Any, connection: Any, inner: AtomicMethods) -> None:
        """Open one level for Django's `atomic`, which names `connection`."""
        levels = self._levels
        if levels.is_repeating or atomic._from_testcase:
            levels.alone(inner.enter, atomic)
            return
        member = self.databases[connection.alias]
        if levels.depth:
            if atomic.durable and not testcase.wraps_directly(connection):
                raise self.nested_durable_error()
            member.expect_use()
            levels.share_rollback_flag()
        levels.alone(inner.enter, atomic)
        # If this call fails, outer wrappers of `Atomic` expect no exit.
        member.adopt(partial(inner.exit, atomic))
        levels.enter(savepoint=atomic.savepoint, entered=member)
        if levels.depth == 1:
            for alias in self._request_aliases:
                levels.member(alias).take_pooled_connection()
            member.expect_use()
        member.exit_through(atomic.__exit__)

    @async_unsafe
    def enter(self, aliases: Sequence[str], *, savepoint: bool) -> None:
        """Open one explicit level. A new database stays in the block until the outermost ends."""
        is_outermost = not self._levels.depth
        try:
            deadlines.run(partial(self._enter, aliases, savepoint), until=cleanup_due(self._due))
        except BaseException as error:
            if is_outermost:
                self.abandon(error)
            raise
        if self._write_watch is None:
            self._watched_depth = self._levels.depth
            label = f"the distributed_atomic() block {self.name!r}"
            self._write_watch = WriteWatch(label, self._advise, block=self)

    def _enter(self, aliases: Sequence[str], savepoint: bool) -> None:
        named = [connections[alias] for alias in aliases]
        for connection in named:
            if of(connection) is not self:  # a test may give two aliases one connection
                self._add_named(connection)
        is_outermost = not self._levels.depth
        if is_outermost:
            self._levels.enter(savepoint=True, named=aliases)
            self._begin_under_locks(named[0])
        for connection in named:
            self.databases[connection.alias].expect_use()
        if not is_outermost:
            self._levels.share_rollback_flag()
            self._levels.enter(savepoint=savepoint, named=aliases)

    def _add_named(self, connection: Any) -> None:
        if listed_databases.has_own_transaction(connection):
            raise _inside_atomic_error(connection.alias)
        if listed := listed_databases.connections_with(connection):
            self._add_listed(listed)
        else:
            listed_databases.warn_if_added_late(connection.alias)
            self._add(connection, is_listed=connection.alias in listed_databases.aliases())

    def _add_listed(self, listed: Sequence[Any]) -> None:
        for connection in listed:
            if connection.alias not in self.databases:
                self._add(connection, is_listed=True, is_follower=connection is not listed[0])

    def _add(self, connection: Any, *, is_listed: bool, is_follower: bool = False) -> None:
        # A nested block may catch a failure to connect, so a late database gets its levels first.
        is_lazy = is_listed or self._levels.depth > 0
        member = BlockDatabase(
            connection, self, is_listed=is_listed, is_lazy=is_lazy, is_follower=is_follower
        )
        member.attach(self, self._levels)
        self._levels.add(member)
        if self._is_explicit:
            self._limit_statements(member)

    def _add_woken(self, connection: Any) -> None:
        if connection.alias in self.databases:
            return
        if connection.in_atomic_block:  # an interrupted call has left some levels
            patches.take_atomic_state(connection)
        member = BlockDatabase(connection, self, is_listed=True, is_lazy=True, is_follower=True)
        member.attach(self, self._levels)
        self._levels.add_woken(member, self._listed_order)

    def on_statement(self, member: BlockDatabase, sql: object) -> None:
        """Look after the other databases, before a statement runs in this one."""
        if self._levels.is_repeating or not self._is_open:
            return
        if len(self._joined) > 1:
            self._keep_alive.ping_others(member)
            self._keep_alive.raise_failure()
        if not member.is_listed and member.has_joined:
            self._pool_order.before_begin(member)
        self._visibility.before_statement(member, sql)

    def _while_busy(self, member: BlockDatabase, until: float) -> None:
        if not self._keep_alive.is_pinging:
            self._keep_alive.ping_others(member, until)
            if not self._levels.is_repeating:
                self._visibility.note_request(member)

    def on_join(self, member: BlockDatabase) -> None:
        """Set up a database whose transaction has just begun."""
        member.statement_started = clock.monotonic()
        if member not in self._joined:  # an earlier try may have failed
            self._joined.append(member)
        if not self._is_explicit and len(self._joined) > 1:
            # The statements of an atomic() that uses one database are left alone.
            self._limit_statements(self._joined[0])
            self._limit_statements(member)
        if member.is_listed and self._is_open:  # the others join before they are used
            self._pool_order.before_begin(member)
            self._visibility.turn_to(member, may_query=False)
        has_idle_limit = member.connection.vendor == "postgresql" and not member.is_in_test_case
        if self._due < math.inf and has_idle_limit:
            # The server then frees the rows of a caller that is frozen or gone.
            limit_ms = min(int((self._deadline_s + deadlines.CLEANUP_S) * 1000), TIMEOUT_MS_MAX)
            atomic_blocks.run_unobserved(member.connection, _LIMIT_IDLE_TIME, limit_ms)
        for callback in self._join_callbacks:
            callback(member.connection)

    def _limit_statements(self, member: BlockDatabase) -> None:
        set_block_limit(
            member.connection,
            self._deadline_s + deadlines.CLEANUP_S,
            partial(self._check_deadlock, member),
            until=self._due,
            overrides=self._is_explicit,
            while_busy=partial(self._while_busy, member),
        )

    def _check_deadlock(self, waiting: BlockDatabase) -> None:
        aliases = dict.fromkeys([*self._listed_order, *self.databases])
        try:
            deadlock_check.check(waiting, self.databases.values(), aliases)
        except DeadlockDetected as error:
            self._deadlock = error_lines.of_exception(error)
            raise

    def _advise(self, alias: str) -> str:
        if self._levels.covers(alias):
            return (
                "It uses another connection than the block. Make it in the block's thread, which "
                "async code reaches through async_to_sync() and sync_to_async()."
            )
        return f"Add {alias!r} to the block's aliases, or move the write out of the block."

    def _stop_watching_writes(self) -> None:
        if self._write_watch is not None:
            self._write_watch.stop()
            self._write_watch = None

    # Leaving

    def exit_atomic(
        self, atomic: Any, connection: Any, inner: AtomicMethods, error: BaseException | None
    ) -> None:
        """Leave one level for Django's `atomic`, which names `connection`."""
        if self._levels.is_repeating or atomic._from_testcase:
            self._levels.alone(inner.exit, atomic, *exception_info(error))
        else:
            self.databases[connection.alias].exit_through(partial(inner.exit, atomic))
            self.exit(connection.alias, error)

    def exit(self, using: str, error: BaseException | None) -> None:
        """Leave one level, which names the database `using`. `error` has ended it, if any."""
        if self._levels.depth == self._watched_depth:
            self._stop_watching_writes()
        self._levels.note_exit(using)
        if self._levels.depth > 1:
            self._levels.exit(error, self.databases[using])
            return
        for alias in reversed(self._request_aliases):
            self._levels.note_exit(alias)
        discarded = None
        lost = None
        ending = self._ending()
        try:
            if self._wants_commit(error):
                self._commit(ending)
            elif error is None:
                discarded = self._levels.writes_to_discard(named=(using, *self._request_aliases))
                lost = self._levels.cause.lost_session_error()
        except BaseException as failure:
            error = failure
            is_listed = any(member.is_listed for member in self.databases.values())
            if is_listed and isinstance(failure, CoordinationError) and not ending.is_committed:
                raise as_database_error(failure) from failure.__cause__
            raise
        finally:
            self._close(ending, error)
        if discarded is not None:
            discarded.require_none()
        if lost is not None:
            raise lost

    def abandon(self, error: BaseException | None = None) -> None:
        """Roll back every level of a block that was interrupted while it began or ended."""
        self._close(self._ending(), error)

    def _ending(self) -> BlockEnding:
        self._is_open = False
        self._stop_watching_writes()
        guard_scopes.end_transaction(self)
        self._levels.dormant.close()
        if self._handle is not None:
            enlistments_of(self._handle).is_open = False
        self._join_callbacks.clear()
        return BlockEnding(
            self._levels, self._messages, due=self._due, is_explicit=self._is_explicit
        )

    def _wants_commit(self, error: BaseException | None) -> bool:
        """Return whether the block's code asks for a commit. Raises TransactionAborted if late."""
        wants_commit = error is None and self.can_commit()
        if clock.monotonic() < self._due:
            return wants_commit
        may_be_timeout = isinstance(error, django.db.Error) and is_transient(error)
        if wants_commit or may_be_timeout:
            reason = f"its deadline of {self._deadline_s:g} s passed"
            raise aborted_error(self.name, reason) from error
        return False

    def _commit(self, ending: BlockEnding) -> None:
        self._keep_alive.raise_failure()
        created = None if self._handle is None else enlistments_of(self._handle).created
        if created is not None:
            deadlines.run(
                partial(created.run_in_place, self._messages), until=cleanup_due(self._due)
            )
        ending.commit(lambda: enlistments_of(self.handle), created)

    def _close(self, ending: BlockEnding, error: BaseException | None) -> None:
        try:
            count = self._unrecorded_ending(ending, error)
        finally:
            self._origin = None
            self._pool_order.close()
            self._joined.clear()
            ending.close(error)
        if count is not None:
            reporter.report(count)

    def _unrecorded_ending(
        self, ending: BlockEnding, error: BaseException | None
    ) -> EndingCount | None:
        try:
            count = unrecorded_endings.find(self._levels, ending, error, deadlock=self._deadlock)
            if count is not None and reporter.is_enabled():
                return replace(count, name=self.name)
        except Exception:
            if error is None:  # a signal handler's exception must not be lost
                raise
            logger.warning("A failed commit could not be counted.", exc_info=True)
        return None


def _watch_statement(connection: Any, sql: object) -> None:
    state = patches.existing_state(connection)
    if state is not None and state.member is not None:
        state.member.watch_statement(sql)
    else:
        listed_databases.watch_unlisted(connection.alias)


def _note_error(connection: Any, error: Exception) -> None:
    state = patches.existing_state(connection)
    if state is not None and state.member is not None:
        state.member.note_error(error)


def _inside_atomic_error(alias: str) -> InvalidArgument:
    if alias in listed_databases.aliases():
        fix = (
            "ATOMIC_DATABASES does not apply in a migration, in a participant or with autocommit "
            "off, so begin the block outside these."
        )
    else:
        fix = (
            f"List {alias!r} and the block's databases in COORDINATION['ATOMIC_DATABASES'], which "
            f"makes atomic() span them, or replace the outer atomic() with "
            f"distributed_atomic({alias!r}, ...)."
        )
    return InvalidArgument(
        f"distributed_atomic() cannot begin inside atomic() of database {alias!r}, or with its "
        f"autocommit off, because that transaction could end by itself. {fix}",
        store=alias,
    )
