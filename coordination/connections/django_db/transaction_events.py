"""The one listener for the commits, rollbacks and savepoints of Django's connections.

`on_commit()` alone is not enough. Django has no hook for a rollback or for the moment before a
commit, skips the remaining callbacks if one raises, and runs none under manual transaction
management. This module therefore wraps the methods of a backend, on its first use.
"""

import logging
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from typing import Any, Protocol

from django.db.backends.base.base import BaseDatabaseWrapper
from psycopg.pq import TransactionStatus

from coordination.connections.django_db import lazy_transaction, patches

logger = logging.getLogger("django.db.backends.base")  # where Django reports a failed hook

_EVENTS = "concord_transaction_events"
patches.add_atomic_state(_EVENTS)

CommitHook = tuple[set[str], Callable[[], object], bool]
"""Django's record of an `on_commit()` call: the open savepoints, the callback and `robust`."""


class WriteTracker(Protocol):
    """Follows which writes of one transaction are committed."""

    def savepoint(self, sid: str) -> None: ...

    def roll_back_to(self, sid: str) -> None: ...

    def finish(self, *, committed: bool) -> None: ...


class OutboxWrite(Protocol):
    """The outbox rows of one `publish` call, which are not committed yet."""

    using: str

    def move_to(self, using: str) -> None: ...


class CommitGroup(Protocol):
    """The databases of a block, which commit together."""

    def database_for_messages(self, preferred: str | None) -> str: ...

    def claim_queues(self, using: str) -> bool: ...

    def add_outbox_write(self, write: OutboxWrite) -> None: ...

    def set_name(self, function_name: str) -> None: ...

    def call_on_join(self, callback: Callable[[Any], None]) -> None: ...

    def can_commit(self) -> bool: ...

    def abandon(self) -> None: ...


class EndCallback:
    """A callback that runs to its end only once, and the savepoints that it was registered in."""

    def __init__(self, call: Callable[[], object], connection: BaseDatabaseWrapper) -> None:
        self._call: Callable[[], object] | None = call
        self.savepoints = set(connection.savepoint_ids)
        self.has_left_thread = False
        """Whether the thread has gone on to other work, although the transaction has not ended."""

    def __call__(self) -> None:
        if self._call is not None:
            self._call()
            self._call = None


@dataclass(slots=True)
class TransactionEvents:
    """The subscribers to the open transaction of one connection."""

    tracker: WriteTracker | None = None
    before_commit: set[Callable[[BaseDatabaseWrapper], None]] = field(default_factory=set)
    end_callbacks: list[EndCallback] = field(default_factory=list)
    group: CommitGroup | None = None
    is_follower: bool = False
    """Whether only ATOMIC_DATABASES has put the connection into `group`."""
    rejects_hooks: bool = False
    """Whether another process may commit the transaction, so that no `on_commit` hook can run."""

    def take_tracker(self) -> WriteTracker | None:
        """Unsubscribe the tracker and return it."""
        tracker = self.tracker
        self.tracker = None
        return tracker

    def take_end_callbacks(self) -> list[EndCallback]:
        """Unsubscribe the end callbacks and return them."""
        callbacks = self.end_callbacks
        self.end_callbacks = []
        return callbacks


def of(connection: BaseDatabaseWrapper) -> TransactionEvents:
    """Return the connection's subscribers, and start listening if this is the first call."""
    events: TransactionEvents | None = getattr(connection, _EVENTS, None)
    if events is None:
        patches.hook_backend_methods(type(connection), _HOOKS, attribute=_EVENTS)
        events = TransactionEvents()
        setattr(connection, _EVENTS, events)
    return events


def group_of(connection: BaseDatabaseWrapper) -> CommitGroup | None:
    """Return the block that has the connection, or None."""
    events: TransactionEvents | None = getattr(connection, _EVENTS, None)
    return None if events is None else events.group


def on_transaction_end(connection: BaseDatabaseWrapper, call: Callable[[], object]) -> EndCallback:
    """Run `call` when the work of the current `atomic()` block is committed or rolled back.

    After a commit, it runs in order with the `on_commit` callbacks, and also if one of them raises.
    If `call` itself raises there, for example because of a signal handler, it runs once more.
    """
    callback = EndCallback(call, connection)
    of(connection).end_callbacks.append(callback)
    connection.on_commit(callback)
    return callback


def accepts_hooks(connection: BaseDatabaseWrapper) -> bool:
    """Return whether `atomic()` is open, and its commit will run the `on_commit` hooks."""
    return connection.in_atomic_block and not of(connection).rejects_hooks


def announce_commit(connection: BaseDatabaseWrapper) -> None:
    """Run the `before_commit` subscribers, once."""
    subscribers = of(connection).before_commit
    while subscribers:
        subscribers.pop()(connection)


@dataclass(slots=True)
class DetachedCallbacks:
    """Callbacks that wait for a distributed commit, instead of for the end of their `atomic()`."""

    hooks: list[CommitHook] = field(default_factory=list)
    end_callbacks: list[EndCallback] = field(default_factory=list)

    def take_from(self, connection: Any) -> None:
        """Move the callbacks of the connection's open transaction here."""
        self.hooks += connection.run_on_commit
        connection.run_on_commit = []
        self.end_callbacks += of(connection).take_end_callbacks()

    def run(self, *, committed: bool) -> None:
        """Run the callbacks as Django does after a commit, or after a rollback."""
        hooks = self.hooks if committed else []
        self.hooks = []
        try:
            for _, hook, is_robust in hooks:
                try:
                    hook()
                except Exception as error:
                    if not is_robust:
                        raise
                    name = getattr(hook, "__qualname__", hook)
                    message = "Error calling %s in on_commit() during transaction (%s)."
                    logger.exception(message, name, error)  # noqa: TRY401 - Django's wording
        finally:
            _run(self.end_callbacks)


Method = Callable[..., Any]


def _commit(commit: Method, connection: Any, events: TransactionEvents) -> None:
    if connection.in_atomic_block:
        commit(connection)  # which Django refuses
        return
    committed = False
    try:
        announce_commit(connection)
        will_roll_back = events.tracker is not None and has_failed(connection)
        commit(connection)
        committed = not will_roll_back
    finally:
        # An unknown outcome counts as a rollback. At worst, the next save raises a needless
        # conflict.
        _finish_tracker(events, committed=committed)
    _end_if_manual(connection, events)


def has_failed(connection: Any) -> bool:
    """Return whether PostgreSQL will answer COMMIT with a rollback, which it does silently."""
    raw = patches.session_of(connection)
    if connection.vendor != "postgresql" or raw is None:
        return False
    return bool(raw.pgconn.transaction_status == TransactionStatus.INERROR)


def _rollback(rollback: Method, connection: Any, events: TransactionEvents) -> None:
    if not connection.in_atomic_block:
        _finish_tracker(events, committed=False)
    rollback(connection)
    _end_if_manual(connection, events)


def _end_if_manual(connection: Any, events: TransactionEvents) -> None:
    # If autocommit is off, no call of `set_autocommit` follows.
    if not connection.commit_on_exit:
        _run(events.take_end_callbacks())


def _set_autocommit(
    method: Method, connection: Any, events: TransactionEvents, *args: Any, **kwargs: Any
) -> None:
    """Django calls this last in the outermost `atomic()`, and runs `on_commit` callbacks in it."""
    turns_on = args[0] if args else kwargs.get("autocommit")
    if connection.in_atomic_block or not turns_on:
        method(connection, *args, **kwargs)
        return
    callbacks = events.end_callbacks
    try:
        events.end_callbacks = []  # an `on_commit` callback may begin a transaction
        method(connection, *args, **kwargs)
    finally:
        _run(callbacks)


def _close(close: Method, connection: Any, events: TransactionEvents) -> None:
    try:
        close(connection)
    finally:
        # Django does not close an in-memory SQLite database.
        is_closed = connection.connection is None or connection.closed_in_transaction
        if is_closed and not lazy_transaction.is_waiting(connection):
            _run(events.take_end_callbacks())


def _end_session(method: Method, connection: Any, events: TransactionEvents) -> Any:
    _finish_tracker(events, committed=False)
    return method(connection)


def _savepoint(savepoint: Method, connection: Any, events: TransactionEvents) -> Any:
    sid = savepoint(connection)
    if events.tracker is not None:
        events.tracker.savepoint(sid)
    return sid


def _savepoint_rollback(
    roll_back: Method, connection: Any, events: TransactionEvents, sid: str
) -> None:
    if events.tracker is not None:
        events.tracker.roll_back_to(sid)
    roll_back(connection, sid)
    callbacks = events.end_callbacks
    _run([callback for callback in callbacks if sid in callback.savepoints])
    callbacks[:] = [callback for callback in callbacks if sid not in callback.savepoints]


def _finish_tracker(events: TransactionEvents, *, committed: bool) -> None:
    tracker = events.take_tracker()
    if tracker is not None:
        tracker.finish(committed=committed)


def _run(callbacks: Sequence[EndCallback]) -> None:
    if callbacks:
        with ExitStack() as stack:  # runs them all, even if one raises
            for callback in reversed(callbacks):
                stack.callback(callback)


_HOOKS: dict[str, Method] = {
    "commit": _commit,
    "rollback": _rollback,
    "set_autocommit": _set_autocommit,
    "close": _close,
    "_close": _end_session,
    "connect": _end_session,
    "savepoint": _savepoint,
    "savepoint_rollback": _savepoint_rollback,
}
