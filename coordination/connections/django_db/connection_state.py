"""All that Concord keeps on one of Django's connections, and the methods that it hooks there.

`patches.state_of` creates the state, and wraps each method in `HOOKS` once. The wrapper passes a
call through the layers that the state has at that moment.
"""

import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final, Protocol

from django.db.backends.base.base import BaseDatabaseWrapper

from coordination.runtime import clock

Proceed = Callable[..., Any]
"""A hook's first argument: the inner layers and Django's method, bound to the connection."""

OWN_SQL: Final = b""
"""What a block gets as the text of Concord's own statements, which use only Concord's tables."""

HOOKS: Final[dict[str, tuple[str, ...]]] = {
    "connect": ("limit.connect", "events.end_session", "loan.connect"),
    "ensure_connection": ("pending.drain_first", "waiting.begin_first"),
    "close_if_health_check_failed": ("waiting.skip",),
    "close": ("pending.close", "events.close", "waiting.close"),
    "_close": ("events.end_session",),
    "get_autocommit": ("waiting.get_autocommit",),
    "set_autocommit": ("events.set_autocommit", "waiting.set_autocommit", "start.record"),
    "commit": ("events.commit",),
    "_commit": ("own_commit.replace", "guards.commit", "lazy.end"),
    "rollback": ("events.rollback",),
    "_rollback": ("lazy.end",),
    "get_rollback": ("levels.get_rollback",),
    "set_rollback": ("levels.set_rollback",),
    # A cursor from before the block calls only this method.
    "validate_no_broken_transaction": ("levels.validate", "waiting.begin_first"),
    "savepoint": ("levels.savepoint", "events.savepoint"),
    "_savepoint": ("lazy.savepoint",),
    "savepoint_commit": ("levels.savepoint_commit",),
    "_savepoint_commit": ("lazy.savepoint_commit",),
    "savepoint_rollback": ("levels.savepoint_rollback", "events.savepoint_rollback"),
    "_savepoint_rollback": ("lazy.savepoint_rollback",),
    "on_commit": ("write_guard.on_commit", "levels.on_commit"),
    "run_and_clear_commit_hooks": ("after_commit.replace",),
}
"""The hooks of each of Django's methods, outermost first, in the order of the state's fields.

"events.close" stands for `state.events.close(proceed, connection, ...)`.
`test_connection_hooks.py` compares this table with the fields' types and with Django's signatures.
"""


@dataclass(frozen=True, slots=True)
class Replacement:
    """A layer that calls a function instead of Django's method."""

    call: Callable[[], None]

    def replace(self, _proceed: Proceed, _connection: Any) -> None:
        """Call the function."""
        self.call()


@dataclass(slots=True)
class TransactionStart:
    """A layer that notes when a transaction began, which only PostgreSQL can report itself."""

    at: float = -math.inf

    def record(self, proceed: Proceed, connection: Any, *args: Any, **kwargs: Any) -> None:
        """Note the monotonic time, unless a transaction is already open."""
        if connection.autocommit or connection.connection is None:
            self.at = clock.monotonic()
        proceed(*args, **kwargs)


# The protocols stand for classes of the modules that import this one.


class PendingLayer(Protocol):
    """A pipeline, whose replies must be read before any other use of the connection."""

    def drain_first(self, proceed: Proceed, connection: Any, /) -> None: ...

    def close(self, proceed: Proceed, connection: Any, /) -> None: ...

    def drain(self) -> None: ...


class LimitLayer(Protocol):
    """The time limit of one block of code."""

    custom_s: float | None
    on_slow: Callable[[], object] | None
    until: float
    outer: LimitLayer | None
    while_busy: Callable[[float], None] | None
    timed_out: bool

    def next_deadline(self) -> float: ...

    def connect(self, proceed: Proceed, connection: Any, /) -> None: ...


class EventsLayer(Protocol):
    """A layer that reports the commits, rollbacks and savepoints to their subscribers."""

    @property
    def has_subscribers(self) -> bool: ...

    def commit(self, proceed: Proceed, connection: Any, /) -> None: ...

    def rollback(self, proceed: Proceed, connection: Any, /) -> None: ...

    def set_autocommit(
        self, proceed: Proceed, connection: Any, *args: Any, **kwargs: Any
    ) -> None: ...

    def close(self, proceed: Proceed, connection: Any, /) -> None: ...

    def end_session(self, proceed: Proceed, connection: Any, /) -> Any: ...

    def savepoint(self, proceed: Proceed, connection: Any, /) -> Any: ...

    def savepoint_rollback(self, proceed: Proceed, connection: Any, /, sid: str) -> None: ...


class WaitingLayer(Protocol):
    """A layer that postpones a transaction until the connection's first use."""

    is_use_expected: bool

    def is_waiting(self) -> bool: ...

    def begin_first(self, proceed: Proceed, connection: Any, /) -> None: ...

    def skip(self, proceed: Proceed, connection: Any, /) -> None: ...

    def get_autocommit(self, proceed: Proceed, connection: Any, /) -> bool: ...

    def set_autocommit(
        self, proceed: Proceed, connection: Any, /, autocommit: bool, **options: bool
    ) -> None: ...

    def close(self, proceed: Proceed, connection: Any, /) -> None: ...


class LazyLayer(Protocol):
    """A layer that sends the commit and the savepoints of a postponed transaction, if necessary."""

    def end(self, proceed: Proceed, connection: Any, /) -> None: ...

    def savepoint(self, proceed: Proceed, connection: Any, /, sid: str) -> None: ...

    def savepoint_commit(self, proceed: Proceed, connection: Any, /, sid: str) -> None: ...

    def savepoint_rollback(self, proceed: Proceed, connection: Any, /, sid: str) -> None: ...


class GuardsLayer(Protocol):
    """A layer that lets a transaction commit only under its locks."""

    def commit(self, proceed: Proceed, connection: Any) -> None: ...


class WriteGuardLayer(Protocol):
    """A layer that holds back the `on_commit` hooks of a participant."""

    def on_commit(
        self, proceed: Proceed, connection: Any, func: Any, robust: bool = False
    ) -> None: ...


class LevelsLayer(Protocol):
    """A layer that keeps the databases of a block in step."""

    def get_rollback(self, proceed: Proceed, connection: Any) -> bool: ...

    def set_rollback(self, proceed: Proceed, connection: Any, rollback: bool) -> None: ...

    def validate(self, proceed: Proceed, connection: Any) -> None: ...

    def savepoint(self, proceed: Proceed, connection: Any) -> str | None: ...

    def savepoint_commit(self, proceed: Proceed, connection: Any, sid: str) -> None: ...

    def savepoint_rollback(self, proceed: Proceed, connection: Any, sid: str) -> None: ...

    def on_commit(
        self, proceed: Proceed, connection: Any, func: Any, robust: bool = False
    ) -> None: ...

    def postgresql_connections(self) -> list[Any]: ...


class LoanLayer(Protocol):
    """A layer that adopts a session that threads share, instead of connecting."""

    def connect(self, proceed: Proceed, connection: Any) -> None: ...


class BlockMember(Protocol):
    """One database of a block, which learns of each statement and error."""

    def watch_statement(self, sql: object) -> None: ...

    def note_error(self, error: BaseException) -> None: ...


class WatchedStatement(Protocol):
    """One of the project's statements, which is cancelled if it waits for an abandoned commit."""

    cursor: Any
    repeat_after_s: float

    @property
    def is_repeatable(self) -> bool: ...

    @property
    def text(self) -> str: ...


class CancelInProgress(Protocol):
    """A request to cancel the running statement."""

    @property
    def error(self) -> Exception | None: ...

    @property
    def age_s(self) -> float: ...

    def require_replicated(self, using: str, /) -> None: ...


@dataclass(slots=True, eq=False)
class ConnectionState:
    """One connection's state."""

    backend: type

    # The layers, outermost first. None switches a layer off.
    pending: PendingLayer | None = None
    """The pipeline whose replies must be read before any other use."""
    limit: LimitLayer | None = None
    """The time limit that is in effect, which is `call_limit` or `block_limit`."""
    write_guard: WriteGuardLayer | None = None
    """Set while a participant of another database runs."""
    own_commit: Replacement | None = None
    """Set while the transaction is a branch, which Concord prepares or commits itself."""
    after_commit: Replacement | None = None
    """Set while a block leaves its outermost `atomic()`."""
    levels: LevelsLayer | None = None
    events: EventsLayer | None = None
    """Set once anything has subscribed."""
    guards: GuardsLayer | None = None
    """The locks that the open transaction needs."""
    waiting: WaitingLayer | None = None
    """The same as `lazy`, until the first use."""
    lazy: LazyLayer | None = None
    """Set while a block postpones its statements, and until that block ends."""
    loan: LoanLayer | None = None
    """Set while the connection may borrow a session that threads share."""
    start: TransactionStart | None = None

    # Other state
    member: BlockMember | None = None
    statement: WatchedStatement | None = None
    """The project's statement that is running, if `waiting_statements` looks after it."""
    cancellation: CancelInProgress | None = None
    call_limit: LimitLayer | None = None
    block_limit: LimitLayer | None = None
    pipeline: PendingLayer | None = None
    """The session's pipeline, unless the session belongs to Django's pool."""
    spare: BaseDatabaseWrapper | None = None
    """A second, unopened connection object, for use while this one has a transaction open."""
    extended_close_at: float | None = None
    """The `close_at` that `lifecycle.reuse_connections` has set."""
    file_identity: object = None
    """The SQLite file that the connection has open."""
