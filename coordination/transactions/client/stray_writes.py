"""Warn about a database write that is inside a transaction's `with` block, but not part of it."""

import sys
import warnings
from collections.abc import Callable
from contextvars import ContextVar
from types import FrameType
from typing import Any

from coordination.connections.django_db import patches
from coordination.kernel import sql_write_detection
from coordination.transactions.branches.cross_database_guard import is_cache_query
from coordination.transactions.participants import context

_LIBRARIES = ("django.", "coordination.", "asgiref.", "contextlib")

# A context variable, because the ORM runs an async caller's queries in another thread.
_watch: ContextVar[WriteWatch | None] = ContextVar("concord_write_watch", default=None)


class WriteWatch:
    """Watches the statements of the current thread or task."""

    def __init__(self, warning_for: Callable[[str], str | None]) -> None:
        """`warning_for(alias)` returns the warning for a write there, or None if it is safe."""
        self.warning_for = warning_for
        self._outer = _watch.get()
        patches.before_each_statement(_check)
        _watch.set(self)

    def stop(self) -> None:
        """Stop watching."""
        _watch.set(self._outer)


def watch_enlisting(name: str, is_enlisting: Callable[[], bool]) -> WriteWatch:
    """Warn about every write in `distributed_transaction(name)` while `is_enlisting()` is true."""

    def warning_for(using: str) -> str | None:
        if not is_enlisting():
            return None
        return (
            f"This write to database {using!r} is not part of distributed_transaction({name!r}), "
            "whose block only enlists participants: it remains even if the transaction aborts. Use "
            "distributed_atomic(), or move the write into a participant or out of the block."
        )

    return WriteWatch(warning_for)


def _check(connection: Any, sql: object) -> None:
    watch = _watch.get()
    warning = None if watch is None else watch.warning_for(connection.alias)
    if warning is None or context.current() is not None:
        return
    if not isinstance(sql, str) or not sql_write_detection.writes(sql, connection.vendor):
        return
    if "concord_" in sql or is_cache_query(sql):
        return
    warnings.warn(warning, RuntimeWarning, stacklevel=_project_stack_level())


def _project_stack_level() -> int:
    level = 1
    frame: FrameType | None = sys._getframe(1)
    while frame is not None and frame.f_globals.get("__name__", "").startswith(_LIBRARIES):
        level += 1
        frame = frame.f_back
    return level
