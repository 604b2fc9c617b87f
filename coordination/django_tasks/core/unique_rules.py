"""Decides which waiting task may stand in for a new one with the same unique key."""

from enum import Enum, auto
from typing import Final, NamedTuple

NOT_DEFERRED: Final = 0
CLOSED: Final = -1
"""The due time of a key that callers may no longer join. It is outside every window."""
EARLY_MS_MAX: Final = 1_000
"""Two callers that each ask for "in a minute" compute slightly different times."""


class Urgency(NamedTuple):
    """When a task may run, and ahead of which others."""

    due_ms: int
    priority: int


class JoinWindow(NamedTuple):
    """The waiting tasks that run no later than a caller asks, and hardly earlier."""

    due_ms_min: int
    due_ms_max: int
    priority_min: int


class JoinMethod(Enum):
    """What keeps a joined task from starting before the caller's changes are visible."""

    AUTOCOMMIT = auto()
    """The changes are visible already."""
    TEST_CASE = auto()
    """Only the test itself can start the task."""
    ROW_LOCK = auto()
    """PostgreSQL's shared lock on the task's key."""
    WRITE_LOCK = auto()
    """SQLite's lock on the whole database."""
    NONE = auto()
    """The caller must enqueue a new task."""


class MessagePlace(Enum):
    """Where the message of a task is, whose row says that it waits."""

    WAITING = auto()
    """In the queue or the outbox."""
    MAYBE_RESERVED = auto()
    """With a worker, or in a store that cannot say."""
    MAYBE_GONE = auto()
    """Purged or moved, or taken by a worker that does not update the row."""


def join_window(asked: Urgency, *, now_ms: int) -> JoinWindow:
    """Return the window of a caller that asks for a task of this urgency."""
    if asked.due_ms <= now_ms:
        return JoinWindow(NOT_DEFERRED, now_ms, asked.priority)
    return JoinWindow(asked.due_ms - EARLY_MS_MAX, asked.due_ms, asked.priority)


def join_method(
    *, vendor: str, is_test_case: bool, has_transaction: bool, spans_results: bool
) -> JoinMethod:
    """Return how a caller can join a task whose result is in a database of this vendor."""
    if is_test_case:
        return JoinMethod.TEST_CASE
    if not has_transaction:
        return JoinMethod.AUTOCOMMIT
    if spans_results and vendor == "postgresql":
        return JoinMethod.ROW_LOCK
    if spans_results and vendor == "sqlite":
        return JoinMethod.WRITE_LOCK
    return JoinMethod.NONE
