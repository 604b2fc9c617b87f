"""The one listener for the commits, rollbacks and savepoints of Django's connections.

`on_commit()` alone is not enough. Django has no hook for a rollback or for the moment before a
commit, skips the remaining callbacks if one raises, and runs none under manual transaction
management. `TransactionEvents` is therefore a layer of the connection's hooks.
"""

import logging
import operator
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Any, Protocol

import django.db
from django.db.backends.base.base import BaseDatabaseWrapper
from psycopg.pq import TransactionStatus

from coordination.connections.database_errors import ErrorKind, classify
from coordination.connections.django_db import lazy_transaction, patches
from coordination.connections.django_db.connection_state import Proceed
from coordination.connections.django_db.errors import CommitRefused, DatabaseLockLost
from coordination.exceptions import OutcomeUnknown

logger = logging.getLogger("django.db.backends.base")  # where Django reports a failed hook

_around_hooks: list[Callable[[Callable[[], object]], object]] = [operator.call]

CommitHook = tuple[set[str], Callable[[], object], bool]
"""Django's record of an `on_commit()` call: the open savepoints, the callback and `robust`."""


class CommitStatus(Enum):
    """What this process knows about the commit of a transaction."""

    UNSENT = auto()
    """Neither Django nor Concord has sent a commit."""
    IN_DOUBT = auto()
    """A commit may still be applied, although the database does not show it yet."""
    DECIDED = auto()
    """What the database does not show now will never commit."""
    CONFIRMED = auto()
    """The server has confirmed the connection's own commit."""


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

    def note_acquisition(self, store: str) -> None: ...

    def set_name(self, function_name: str) -> None: ...

    def call_on_join(self, callback: Callable[[Any], None]) -> None: ...

    def call_after_savepoint(self, callback: Callable[[], None]) -> None: ...

    def can_commit(self) -> bool: ...

    def abandon(self) -> None: ...


class EndCallback:
    """A callback that runs to its end only once, and the savepoints that it was registered in."""

    def __init__(self, call: Callable[[], object] | None, connection: BaseDatabaseWrapper) -> None:
        self._call = call
        self.savepoints = set(connection.savepoint_ids)
        self.commit_status = CommitStatus.UNSENT
        self.has_left_thread = False
        """Whether the thread has gone on to other work, although the transaction has not ended."""

    def __call__(self) -> None:
        if self._call is not None:
            self._call()
            self._call = None

    def ends_with(self, sid: str) -> bool:
        """Return whether the rollback of this savepoint runs the callback."""
        return sid in self.savepoints

    def before_commit(self) -> None:
        """React to the connection's own commit, which is about to be sent."""

    def after_savepoint_rollback(self) -> None:
        """React to the rollback of any savepoint, once all databases of a block have had it."""

    def before_session_ends(self) -> None:
        """React to the session's closing, or its return to a pool."""

    def end_in_test_case(self) -> None:
        """React to the end of an `atomic()` that would commit if no `TestCase` were around it."""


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
    is_committing: bool = False
    """Whether the `before_commit` subscribers or the commit itself are running."""

    @property
    def has_subscribers(self) -> bool:
        """Return whether anything waits for the end of the transaction."""
        return self.tracker is not None or bool(self.end_callbacks)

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

    # Hooks

    def commit(self, proceed: Proceed, connection: Any) -> None:
        """Announce the commit, and report its result to the tracker."""
        if connection.in_atomic_block:
            proceed()  # which Django refuses
            return
        committed = False
        try:
            self.is_committing = True
            announce_commit(connection)
            for callback in self.end_callbacks:
                callback.before_commit()
            will_roll_back = self.has_subscribers and has_failed(connection)
            self._send_commit(proceed, connection, will_roll_back=will_roll_back)
            committed = not will_roll_back
        except CommitRefused:
            with suppress(django.db.Error):  # the caller of a manual `commit()` would not
                connection.rollback()
            raise
        finally:
            self.is_committing = False
            # An unknown outcome counts as a rollback. At worst, the next save raises a needless
            # conflict.
            self._finish_tracker(committed=committed)
        self._end_if_manual(connection)

    def _send_commit(self, proceed: Proceed, connection: Any, *, will_roll_back: bool) -> None:
        # After an earlier attempt, this commit does not speak for all of a callback's writes.
        first = [each for each in self.end_callbacks if each.commit_status is CommitStatus.UNSENT]
        is_intercepted = patches.state_of(connection).own_commit is not None
        note_commit(self.end_callbacks, CommitStatus.IN_DOUBT)
        try:
            proceed()
        except Exception as error:
            if is_rejection(error):
                note_commit(first, CommitStatus.DECIDED)
            raise
        if not is_intercepted:
            note_commit(first, CommitStatus.DECIDED if will_roll_back else CommitStatus.CONFIRMED)

    def rollback(self, proceed: Proceed, connection: Any) -> None:
        """Report the rollback to the tracker."""
        if not connection.in_atomic_block:
            self._finish_tracker(committed=False)
        proceed()
        self._end_if_manual(connection)

    def set_autocommit(self, proceed: Proceed, connection: Any, *args: Any, **kwargs: Any) -> None:
        """Run the end callbacks. The outermost `atomic()` calls this last, and runs hooks in it."""
        turns_on = args[0] if args else kwargs.get("autocommit")
        if connection.in_atomic_block or not turns_on:
            proceed(*args, **kwargs)
            return
        callbacks = self.end_callbacks
        try:
            self.end_callbacks = []  # an `on_commit` callback may begin a transaction
            proceed(*args, **kwargs)
        finally:
            _run(callbacks)

    def close(self, proceed: Proceed, connection: Any) -> None:
        """Run the end callbacks if closing has ended a transaction."""
        try:
            proceed()
        finally:
            # Django does not close an in-memory SQLite database.
            is_closed = patches.session_of(connection) is None or connection.closed_in_transaction
            if is_closed and not lazy_transaction.is_waiting(connection):
                _run(self.take_end_callbacks())

    def end_session(self, proceed: Proceed, _connection: Any) -> Any:
        """Report to the subscribers that their session is gone."""
        for callback in self.end_callbacks:
            callback.before_session_ends()
        self._finish_tracker(committed=False)
        return proceed()

    def savepoint(self, proceed: Proceed, _connection: Any) -> Any:
        """Report the savepoint to the tracker."""
        sid = proceed()
        if self.tracker is not None:
            self.tracker.savepoint(sid)
        return sid

    def savepoint_rollback(self, proceed: Proceed, _connection: Any, sid: str) -> None:
        """Run the end callbacks that were registered inside the savepoint."""
        if self.tracker is not None:
            self.tracker.roll_back_to(sid)
        proceed(sid)
        callbacks = self.end_callbacks
        _run([callback for callback in callbacks if callback.ends_with(sid)])
        callbacks[:] = [callback for callback in callbacks if not callback.ends_with(sid)]
        for callback in list(callbacks):
            self.call_after_savepoint(callback.after_savepoint_rollback)

    def call_after_savepoint(self, callback: Callable[[], None]) -> None:
        """Call `callback` as soon as the transaction can be used, during a savepoint's rollback."""
        if self.group is None:
            callback()
        else:
            self.group.call_after_savepoint(callback)

    def _end_if_manual(self, connection: Any) -> None:
        # If autocommit is off, no call of `set_autocommit` follows.
        if not connection.commit_on_exit:
            _run(self.take_end_callbacks())

    def _finish_tracker(self, *, committed: bool) -> None:
        if (tracker := self.take_tracker()) is not None:
            tracker.finish(committed=committed)


def of(connection: BaseDatabaseWrapper) -> TransactionEvents:
    """Return the connection's subscribers, and start listening if this is the first call."""
    state = patches.state_of(connection)
    if state.events is None:
        state.events = TransactionEvents()
    return state.events  # type: ignore[return-value]  # no other class implements this layer


def group_of(connection: BaseDatabaseWrapper) -> CommitGroup | None:
    """Return the block that has the connection, or None."""
    state = patches.existing_state(connection)
    events: Any = None if state is None else state.events
    return None if events is None else events.group


def subscribe_to_end(connection: BaseDatabaseWrapper, callback: EndCallback) -> None:
    """Run a callback after the `on_commit` hooks, or after the rollback of the current work."""
    of(connection).end_callbacks.append(callback)
    if not connection.in_atomic_block:
        connection.commit_on_exit = False  # as `atomic()` notes that autocommit is off


def note_commit(callbacks: Iterable[EndCallback], status: CommitStatus) -> None:
    """Record what is known about the commit for which the callbacks wait."""
    for callback in callbacks:
        callback.commit_status = status


def is_rejection(error: BaseException | None) -> bool:
    """Return whether an error of a commit proves that the server is not still applying it."""
    if isinstance(error, CommitRefused):
        return True
    if not isinstance(error, django.db.Error) or isinstance(error, OutcomeUnknown):
        return False
    return classify(error) not in (ErrorKind.UNREACHABLE, ErrorKind.TIMEOUT)


def end_in_test_case(connection: BaseDatabaseWrapper) -> None:
    """Call `EndCallback.end_in_test_case` on the connection's callbacks."""
    state = patches.existing_state(connection)
    if state is not None and state.events is not None:
        for callback in list(of(connection).end_callbacks):
            callback.end_in_test_case()


def has_open_block(connection: BaseDatabaseWrapper) -> bool:
    """Return whether the project has entered `atomic()` for this very connection."""
    is_open = not connection.closed_in_transaction and any(
        not getattr(block, "_from_testcase", False) for block in connection.atomic_blocks
    )
    # A test captures the hooks of the database that its atomic() names.
    return is_open and not of(connection).is_follower


def around_hooks(wrapper: Callable[[Callable[[], object]], object]) -> None:
    """Let `wrapper(run)` run the `on_commit` hooks from now on."""
    _around_hooks.append(wrapper)


def run_hooks(run: Callable[[], object]) -> None:
    """Run `on_commit` hooks, whose own refused commit must not pass for the one before them."""
    try:
        _around_hooks[-1](run)
    except CommitRefused as refusal:
        raise DatabaseLockLost(
            "The transaction is committed, so do not repeat it. But a transaction of one of its "
            f"on_commit hooks was rolled back, because {refusal.name!r} was lost: "
            f"{refusal.reason}.",
            name=refusal.name,
            store=refusal.store,
            reason=refusal.reason,
        ) from refusal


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
                    run_hooks(hook)
                except Exception as error:
                    if not is_robust:
                        raise
                    name = getattr(hook, "__qualname__", hook)
                    message = "Error calling %s in on_commit() during transaction (%s)."
                    logger.exception(message, name, error)  # noqa: TRY401 - Django's wording
        finally:
            _run(self.end_callbacks)


def has_failed(connection: Any) -> bool:
    """Return whether PostgreSQL will answer COMMIT with a rollback, which it does silently."""
    raw = patches.session_of(connection)
    if connection.vendor != "postgresql" or raw is None:
        return False
    return bool(raw.pgconn.transaction_status == TransactionStatus.INERROR)


def _run(callbacks: Sequence[EndCallback]) -> None:
    if callbacks:
        with ExitStack() as stack:  # runs them all, even if one raises
            for callback in reversed(callbacks):
                stack.callback(callback)
