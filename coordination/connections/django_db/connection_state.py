"""All that Concord keeps on one of Django's connections, and the methods that it hooks there.

`patches.state_of` creates the state, and wraps each method in `HOOKS` once. The wrapper passes a
call through the layers that the state has at that moment.
"""

import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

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
    "_commit": ("own_commit.replace", "lazy.end"),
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


@dataclass(slots=True, eq=False)
class ConnectionState:
    """One connection's state. The classes of most fields are in modules that import this one."""

    backend: type

    # The layers, outermost first. None switches a layer off.
    pending: Any = None
    """The `Pipeline` whose replies must be read before any other use."""
    limit: Any = None
    """The time limit that is in effect, which is `call_limit` or `block_limit`."""
    write_guard: Any = None
    """Set while a participant of another database runs."""
    own_commit: Replacement | None = None
    """Set while the transaction is a branch, which Concord prepares or commits itself."""
    after_commit: Replacement | None = None
    """Set while a block leaves its outermost `atomic()`."""
    levels: Any = None
    """The `Levels` that keep the databases of a block in step."""
    events: Any = None
    """The `TransactionEvents`, once anything has subscribed."""
    waiting: Any = None
    """The same as `lazy`, until the first use."""
    lazy: Any = None
    """The `LazyTransaction` of a block."""
    loan: Any = None
    """Set while the connection may borrow a session that threads share."""
    start: TransactionStart | None = None

    # Other state
    member: Any = None
    """The `BlockDatabase`, which learns of each statement and error."""
    statement: Any = None
    """The project's statement that is running, if `waiting_statements` looks after it."""
    cancellation: Any = None
    call_limit: Any = None
    block_limit: Any = None
    pipeline: Any = None
    """The session's `Pipeline`, unless the session belongs to Django's pool."""
    spare: Any = None
    """A second, unopened connection object, for use while this one has a transaction open."""
    extended_close_at: float | None = None
    """The `close_at` that `lifecycle.reuse_connections` has set."""
    file_identity: object = None
    """The SQLite file that the connection has open."""
