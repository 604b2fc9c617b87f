"""Lets a connection enter and leave `atomic()` without any I/O, until it is used.

Django and other libraries see an ordinary open block. The first use connects, begins the
transaction and creates the savepoints that are open by then.
"""

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

from django.db.transaction import TransactionManagementError
from psycopg.pq import TransactionStatus

from coordination.connections.django_db import patches
from coordination.runtime import deadlines

_WAITING = "concord_waiting_transaction"
_SAVEPOINTS = "concord_unsent_savepoints"

Method = Callable[..., Any]


class LazyTransaction:
    """Postpones the statements of one connection's `atomic()` blocks.

    With `is_nested`, the connection already has a transaction, and only savepoints are postponed.
    """

    def __init__(self, connection: Any, on_begin: Callable[[], None], *, is_nested: bool) -> None:
        self._connection = connection
        self._on_begin = on_begin
        self._pid = os.getpid()
        self._guarded_session: Any = None
        self._is_waiting = False
        self.is_nested = is_nested
        self.unsent_savepoints: list[str] = []
        if patches.session_of(connection) is None:
            # Only `connect()` clears this flag, with which `atomic()` ends without running hooks.
            connection.closed_in_transaction = False
        patches.hook_backend_methods(type(connection), _SAVEPOINT_HOOKS, attribute=_SAVEPOINTS)
        patches.hook_backend_methods(type(connection), _WAITING_HOOKS, attribute=_WAITING)
        setattr(connection, _SAVEPOINTS, self)
        self._set_waiting(is_waiting=True)

    def is_waiting(self) -> bool:
        """Return whether the connection is still unused."""
        if self._is_waiting and self._is_bypassed():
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
            _switch_autocommit(session, is_on=False)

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
        with self.paused():
            self._send()
        self._set_waiting(is_waiting=False)

    def stop(self) -> None:
        """Stop postponing, and discard what was postponed."""
        if getattr(self._connection, _SAVEPOINTS) is self:
            setattr(self._connection, _SAVEPOINTS, None)
            self._set_waiting(is_waiting=False)
            self._release_session()

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Show the connection as it really is: outside the postponed blocks."""
        connection = self._connection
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

    def _send(self) -> None:
        connection = self._connection
        if not self.is_nested:
            connection.set_autocommit(False, force_begin_transaction_with_broken_autocommit=True)
        try:
            self._on_begin()  # before the savepoints, so that no rollback undoes its statements
            for sid in self.unsent_savepoints:
                connection._savepoint(sid)
        except BaseException:
            if not self.is_nested:
                connection.close()
            raise
        self.unsent_savepoints.clear()

    def _set_waiting(self, *, is_waiting: bool) -> None:
        self._is_waiting = is_waiting
        setattr(self._connection, _WAITING, self if is_waiting else None)
        patches.restore_session_attribute(self._connection)

    def _is_bypassed(self) -> bool:
        session = self._guarded_session
        return session is not None and session.pgconn.transaction_status != TransactionStatus.IDLE

    def _needs_only_the_guard(self) -> bool:
        """Return whether `guard_session` has done all that `set_autocommit(False)` would do."""
        connection = self._connection
        if self._guarded_session is None or self.unsent_savepoints or connection.queries_logged:
            return False
        return bool(connection.health_check_done or not connection.health_check_enabled)

    def _release_session(self) -> None:
        if self._guarded_session is not None and not self._is_bypassed():
            _switch_autocommit(self._guarded_session, is_on=True)
        self._guarded_session = None


def is_waiting(connection: Any) -> bool:
    """Return whether the connection is inside a block that has not used it yet."""
    lazy: LazyTransaction | None = getattr(connection, _WAITING, None)
    return lazy is not None and lazy.is_waiting()


def _switch_autocommit(session: Any, *, is_on: bool) -> None:
    # This sends nothing, but goes through psycopg's `wait`, which a passed deadline would fail.
    deadlines.run_unlimited(partial(session.set_autocommit, is_on))


def _begin_first(method: Method, connection: Any, lazy: LazyTransaction) -> None:
    lazy.begin()
    method(connection)


def _skip(method: Method, connection: Any, lazy: LazyTransaction) -> None:
    if not lazy.is_waiting():
        method(connection)


def _get_autocommit(_method: Method, connection: Any, _lazy: LazyTransaction) -> bool:
    return not connection.in_atomic_block


def _set_autocommit(
    _method: Method, connection: Any, lazy: LazyTransaction, autocommit: bool, **_: bool
) -> None:
    connection.validate_no_atomic_block()
    connection.autocommit = autocommit
    if not autocommit:
        lazy.guard_session()
        return
    lazy.stop()
    if connection.run_commit_hooks_on_set_autocommit_on:
        connection.run_commit_hooks_on_set_autocommit_on = False
        connection.run_and_clear_commit_hooks()


def _close(close: Method, connection: Any, lazy: LazyTransaction) -> None:
    if lazy.is_nested or not lazy.is_waiting():
        close(connection)
        return
    with lazy.paused():  # no work is lost, so the block can still commit
        close(connection)


def _savepoint(method: Method, connection: Any, lazy: LazyTransaction, sid: str) -> None:
    if lazy.is_waiting():
        lazy.unsent_savepoints.append(sid)
    else:
        method(connection, sid)


def _savepoint_commit(method: Method, connection: Any, lazy: LazyTransaction, sid: str) -> None:
    unsent = lazy.unsent_savepoints
    if sid in unsent:
        del unsent[unsent.index(sid) :]
    else:
        method(connection, sid)


def _savepoint_rollback(method: Method, connection: Any, lazy: LazyTransaction, sid: str) -> None:
    unsent = lazy.unsent_savepoints
    if sid not in unsent:
        method(connection, sid)
        return
    del unsent[unsent.index(sid) + 1 :]
    if not lazy.is_waiting():
        connection._rollback()


_WAITING_HOOKS: dict[str, Method] = {
    "ensure_connection": _begin_first,
    # A cursor from before the block calls only this method.
    "validate_no_broken_transaction": _begin_first,
    "close_if_health_check_failed": _skip,
    "_commit": _skip,
    "_rollback": _skip,
    "get_autocommit": _get_autocommit,
    "set_autocommit": _set_autocommit,
    "close": _close,
}
_SAVEPOINT_HOOKS: dict[str, Method] = {
    "_savepoint": _savepoint,
    "_savepoint_commit": _savepoint_commit,
    "_savepoint_rollback": _savepoint_rollback,
}
