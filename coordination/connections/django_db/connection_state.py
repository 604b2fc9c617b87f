"""All that Concord keeps on one of Django's connections, and the methods that it hooks there.

`patches.state_of` creates the state, and wraps each method in `HOOKS` once. The wrapper passes a
call through the layers that the state has at that moment.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, Protocol

from coordination.runtime import clock

if TYPE_CHECKING:
    from django.db.backends.base.base import BaseDatabaseWrapper

    from coordination.connections.django_db.cancelling import CancelRequest
    from coordination.connections.django_db.commit_guards import PinnedCommit
    from coordination.connections.django_db.deadlines import Limit
    from coordination.connections.django_db.lazy_transaction import LazyTransaction
    from coordination.connections.django_db.pipeline import Pipeline
    from coordination.connections.django_db.transaction_events import TransactionEvents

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
    "_commit": ("own_commit.replace", "lazy.end", "pinned.commit"),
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


# The protocols stand for classes of higher packages.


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


@dataclass(slots=True, eq=False)
class ConnectionState:
    """One connection's state."""

    backend: type

    # The layers, outermost first. None switches a layer off.
    pending: Pipeline | None = None
    """The pipeline whose replies must be read before any other use."""
    limit: Limit | None = None
    """The time limit that is in effect, which is `call_limit` or `block_limit`."""
    write_guard: WriteGuardLayer | None = None
    """Set while a participant of another database runs."""
    own_commit: Replacement | None = None
    """Set while the transaction is a branch, which Concord prepares or commits itself."""
    after_commit: Replacement | None = None
    """Set while a block leaves its outermost `atomic()`."""
    levels: LevelsLayer | None = None
    events: TransactionEvents | None = None
    """Set once anything has subscribed."""
    waiting: LazyTransaction | None = None
    """The same as `lazy`, until the first use."""
    lazy: LazyTransaction | None = None
    """Set while a block postpones its statements, and until that block ends."""
    pinned: PinnedCommit | None = None
    """Set while a transaction that has run under locks commits."""
    loan: LoanLayer | None = None
    """Set while the connection may borrow a session that threads share."""
    start: TransactionStart | None = None

    # Other state
    member: BlockMember | None = None
    statement: WatchedStatement | None = None
    """The project's statement that is running, if `waiting_statements` looks after it."""
    cancellation: CancelRequest | None = None
    call_limit: Limit | None = None
    block_limit: Limit | None = None
    pipeline: Pipeline | None = None
    """The session's pipeline, unless the session belongs to Django's pool."""
    spare: BaseDatabaseWrapper | None = None
    """A second, unopened connection object, for use while this one has a transaction open."""
    extended_close_at: float | None = None
    """The `close_at` that `lifecycle.reuse_connections` has set."""
    file_identity: object = None
    """The SQLite file that the connection has open."""
