"""Lets a connection enter and leave `atomic()` without any I/O, until it is used.

Django and other libraries see an ordinary open block. The first use connects, begins the
transaction and creates the savepoints that are open by then.
"""

import os
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

import django.db
from django.db.transaction import TransactionManagementError
from psycopg.pq import TransactionStatus

from coordination.connections import psycopg_patches
from coordination.connections.django_db import patches
from coordination.connections.django_db.connection_state import Proceed
from coordination.connections.django_db.pending_query import PendingQuery
from coordination.runtime import clock

END_HOLD_S = 2.0


class LazyTransaction:
    """Postpones the statements of one connection's `atomic()` blocks.

    `on_begin` is called once the transaction is open, and `on_failure` if it must then begin again.
    With `is_nested`, the connection already has a transaction, and only savepoints are postponed.
    `pid` is the process that has begun the block.
    """

    def __init__(
        self,
        connection: Any,
        on_begin: Callable[[], None],
        on_failure: Callable[[], None],
        *,
        is_nested: bool,
        pid: int,
    ) -> None:
        self._connection = connection
        self._state = patches.state_of(connection)
        self._on_begin = on_begin
        self._on_failure = on_failure
        self._pid = pid
        self._guarded_session: Any = None
        self._held_session: Any = None
        """A session that keeps a pooler's server connection. Django does not see it meanwhile."""
        self._is_waiting = False
        self._unsent_savepoints: list[str] = []
        self._unlogged_savepoints: set[str] = set()
        self.is_nested = is_nested
        self.is_use_expected = False
        """Whether merely reading `connection.connection` connects."""
        self.has_empty_transaction = False
        """Whether `on_begin` finds a transaction that has begun, but has had no statement."""
        self.logs_transaction = True
        """Whether BEGIN and COMMIT count as the project's queries."""
        self.logs_savepoints = True
        """Whether the savepoints that are created now count as the project's queries."""
        if connection.closed_in_transaction and patches.session_of(connection) is None:
            # Only `connect()` clears this flag, with which `atomic()` ends without running hooks.
            connection.closed_in_transaction = False
        self._state.lazy = self
        self._set_waiting(is_waiting=True)

    def is_waiting(self) -> bool:
        """Return whether the connection is still unused."""
        if self._guarded_session is not None and self._is_waiting and self._is_bypassed():
            self.begin()
        return self._is_waiting

    def guard_session(self) -> None:
        """Keep a statement that bypasses Django, such as an old cursor's COPY, from committing.

        This sends nothing: psycopg sends BEGIN with the first statement.
        """
        session = patches.session_of(self._connection)
        is_postgresql = session is not None and self._connection.vendor == "postgresql"
        if is_postgresql and session.pgconn.transaction_status == TransactionStatus.IDLE:
            self._guarded_session = session
            psycopg_patches.switch_autocommit(session, is_on=False)

    def begin(self) -> None:
        """Send what was postponed. After an error, the next use tries again."""
        if not self._is_waiting:
            return
        if self._pid != os.getpid():
            raise TransactionManagementError(
                f"This process was forked inside atomic(), so its work in database "
                f"{self._connection.alias!r} could never commit. Fork outside atomic()."
            )
        if self._is_bypassed() or self._needs_only_the_guard():
            # Any unsent savepoints now stand for the start of the transaction.
            self._guarded_session = None
            self._set_waiting(is_waiting=False)
            self._on_begin()
            return
        is_held = self._renew_held_transaction()
        with self.paused():
            self._send(has_begun=is_held)
        self._set_waiting(is_waiting=False)

    def connect_early(self, connect: Callable[[], None]) -> None:
        """Run `connect`, which may open the session, but go on postponing the transaction."""
        if self.is_waiting() and not self.is_nested and self._held_session is None:
            is_use_expected = self.is_use_expected
            try:
                with self.paused():
                    connect()
            finally:
                self.is_use_expected = is_use_expected
            self._hold_or_guard()

    def _hold_or_guard(self) -> None:
        session = patches.session_of(self._connection)
        if session is not None and session.pgconn.transaction_status == TransactionStatus.INTRANS:
            # A statement that bypasses Django would go unnoticed in this transaction.
            self._held_session = session
            patches.hide_session(self._connection)
        else:
            self.guard_session()

    def _renew_held_transaction(self) -> bool:
        """Replace the held transaction, if any, with the real one. Return whether that worked."""
        session = self._held_session
        return session is not None and self._end_hold(
            f"COMMIT; {psycopg_patches.begin_command(session)}"
        )

    def _end_hold(self, sql: str = "COMMIT") -> bool:
        session = self._held_session
        if session is None:
            return False
        self._held_session = None
        connection = self._connection
        connection.connection = session
        try:
            PendingQuery(connection, sql.encode()).results(until=clock.monotonic() + END_HOLD_S)
        except django.db.Error:  # no work is lost, and the first use connects again
            with self.paused():
                connection.close()
            return False
        return True

    def stop(self) -> None:
        """Stop postponing, and discard what was postponed."""
        if self._state.lazy is self:
            self._end_hold()
            self._state.lazy = None
            self._set_waiting(is_waiting=False)
            self._release_session()

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Show the connection as it really is: outside the postponed blocks."""
        connection = self._connection
        self._end_hold()
        self.is_use_expected = False  # or reading would repeat a failed attempt to connect
        self._set_waiting(is_waiting=False)
        self._release_session()
        state = patches.take_atomic_state(connection)
        connection.in_atomic_block = self.is_nested
        connection.autocommit = not self.is_nested
        try:
            yield
        finally:
            patches.restore_atomic_state(connection, state)
            self._set_waiting(is_waiting=True)

    def _send(self, *, has_begun: bool) -> None:
        connection = self._connection
        if has_begun:
            psycopg_patches.switch_autocommit(connection.connection, is_on=False)
            connection.autocommit = False
            connection.health_check_done = True
            if self.logs_transaction:
                patches.log_statement(connection, "BEGIN")
        elif not self.is_nested:
            session = patches.session_of(connection)
            if connection.vendor == "postgresql" and session is not None and session.closed:
                connection.close()  # or psycopg would raise ProgrammingError
            begin = partial(
                connection.set_autocommit, force_begin_transaction_with_broken_autocommit=True
            )
            self._run(begin, False, is_logged=self.logs_transaction)
        try:
            self.has_empty_transaction = has_begun
            try:
                self._on_begin()  # before the savepoints, so that no rollback undoes its statements
            finally:
                self.has_empty_transaction = False
            for sid in self._unsent_savepoints:
                connection._savepoint(sid)
        except BaseException:
            self._on_failure()
            if not self.is_nested:
                connection.close()
            raise
        self._unsent_savepoints.clear()

    def _set_waiting(self, *, is_waiting: bool) -> None:
        self._is_waiting = is_waiting
        if is_waiting:
            self._state.waiting = self
            patches.connect_on_session_access(self._connection)
        else:
            self._state.waiting = None
            patches.restore_session_attribute(self._connection)

    def _run(self, call: Callable[..., None], *args: object, is_logged: bool) -> None:
        if is_logged:
            call(*args)
        else:
            patches.run_unlogged(self._connection, call, *args)

    def _is_bypassed(self) -> bool:
        session = self._guarded_session
        return session is not None and session.pgconn.transaction_status != TransactionStatus.IDLE

    def _needs_only_the_guard(self) -> bool:
        """Return whether `guard_session` has done all that `set_autocommit(False)` would do."""
        connection = self._connection
        if self._guarded_session is None or self._unsent_savepoints or connection.queries_logged:
            return False
        return bool(connection.health_check_done or not connection.health_check_enabled)

    def _release_session(self) -> None:
        if self._guarded_session is not None and not self._is_bypassed():
            psycopg_patches.switch_autocommit(self._guarded_session, is_on=True)
        self._guarded_session = None

    # Shortcuts for an unused connection, whose `Atomic` would change only these attributes

    def enter_unused(self, level: Any, *, is_logged: bool) -> bool:
        """Do what `level.__enter__()` does. Return False if that method itself must be called."""
        connection = self._connection
        if not self._is_untouched():
            return False
        if not connection.in_atomic_block:
            connection.commit_on_exit = True
            connection.autocommit = False
            self.guard_session()
            connection.in_atomic_block = True
        elif level.savepoint and connection.features.uses_savepoints:
            connection.savepoint_state += 1
            sid = f"s{abs(threading.get_ident())}_x{connection.savepoint_state}"
            self._unsent_savepoints.append(sid)
            if not is_logged:
                self._unlogged_savepoints.add(sid)
            connection.savepoint_ids.append(sid)
        else:
            connection.savepoint_ids.append(None)
        connection.atomic_blocks.append(level)
        return True

    def exit_unused(self, *, has_failed: bool) -> bool:
        """Do what the innermost level's `__exit__` does. Return False if it must be called."""
        connection = self._connection
        if not self._is_untouched() or connection.run_on_commit:
            return False
        connection.atomic_blocks.pop()
        if not connection.savepoint_ids:
            connection.in_atomic_block = False
            connection.autocommit = True
        elif (sid := connection.savepoint_ids.pop()) is None:
            connection.needs_rollback = has_failed
        else:
            connection._savepoint_commit(sid)
        return True

    def _is_untouched(self) -> bool:
        events = self._state.events
        if events is not None and events.has_subscribers:
            return False
        return not self._connection.needs_rollback and self.is_waiting()

    # Hooks until the first use

    def begin_first(self, proceed: Proceed, _connection: Any) -> None:
        """Begin the transaction, because the connection is about to be used."""
        self.begin()
        proceed()

    def skip(self, proceed: Proceed, _connection: Any) -> None:
        """Leave out a call that an unused connection does not need."""
        if not self.is_waiting():
            proceed()

    def get_autocommit(self, _proceed: Proceed, connection: Any) -> bool:
        """Answer without connecting."""
        return not connection.in_atomic_block

    def set_autocommit(
        self, _proceed: Proceed, connection: Any, /, autocommit: bool, **_: bool
    ) -> None:
        """Begin or end the outermost level without connecting."""
        connection.validate_no_atomic_block()
        connection.autocommit = autocommit
        if not autocommit:
            self.guard_session()
            return
        self.stop()
        if connection.run_commit_hooks_on_set_autocommit_on:
            connection.run_commit_hooks_on_set_autocommit_on = False
            connection.run_and_clear_commit_hooks()

    def close(self, proceed: Proceed, _connection: Any) -> None:
        """Close an unused session. No work is lost, so the block can still commit."""
        if self.is_nested or not self.is_waiting():
            proceed()
            return
        with self.paused():
            proceed()

    # Hooks until the block ends

    def end(self, proceed: Proceed, _connection: Any) -> None:
        """Commit or roll back, if the transaction has begun."""
        if not self.is_waiting():
            self._run(proceed, is_logged=self.logs_transaction)

    def savepoint(self, proceed: Proceed, _connection: Any, sid: str) -> None:
        """Create a savepoint, or postpone it."""
        if not self.logs_savepoints:
            self._unlogged_savepoints.add(sid)
        if self.is_waiting():
            self._unsent_savepoints.append(sid)
        else:
            self._run(proceed, sid, is_logged=sid not in self._unlogged_savepoints)

    def savepoint_commit(self, proceed: Proceed, _connection: Any, sid: str) -> None:
        """Release a savepoint, which may be postponed."""
        unsent = self._unsent_savepoints
        if sid in unsent:
            del unsent[unsent.index(sid) :]
        else:
            self._run(proceed, sid, is_logged=sid not in self._unlogged_savepoints)
        self._unlogged_savepoints.discard(sid)

    def savepoint_rollback(self, proceed: Proceed, connection: Any, sid: str) -> None:
        """Roll back to a savepoint, which may be postponed."""
        unsent = self._unsent_savepoints
        if sid not in unsent:
            self._run(proceed, sid, is_logged=sid not in self._unlogged_savepoints)
            return
        del unsent[unsent.index(sid) + 1 :]
        if not self.is_waiting():
            connection._rollback()


def is_waiting(connection: Any) -> bool:
    """Return whether the connection is inside a block that has not used it yet."""
    state = patches.existing_state(connection)
    return state is not None and state.waiting is not None and state.waiting.is_waiting()
