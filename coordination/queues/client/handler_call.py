"""Call a message handler, and clean up after it so that it cannot affect the next message."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from coordination.connections.django_db import atomic_blocks, testcase
from coordination.connections.django_db.deadlines import close_if_streaming
from coordination.exceptions import InvalidArgument
from coordination.kernel.callables import require_eager_result


def call_handler[T](
    function: Callable[[], T], *, what: str, after_database_use: Callable[[], None] | None = None
) -> T:
    """Call the message handler `function`, clean up after it, and return its result.

    Raises whatever the handler raises, and InvalidArgument if the handler left work unfinished,
    such as an open transaction. `what` names the handler in error messages. `after_database_use` is
    called last, if this thread has any database connections.
    """
    try:
        result = function()
    finally:
        # Listing the connections costs more than a fast handler, so it is done only once.
        used = connections.all(initialized_only=True)
        problem = _clean_up_connections(used) if used else None
        if used and after_database_use is not None:
            after_database_use()
    if problem is not None:
        raise InvalidArgument(f"{what} {problem}")
    return result


def call_eagerly[T](function: Callable[[], T], *, what: str) -> T:
    """Call the project's `function`. Raises InvalidArgument if that has not run its code.

    If the function forks, the child process exits as soon as it leaves the function.
    """
    parent_pid = os.getpid()
    try:
        result = require_eager_result(function(), what=what)
    except BaseException:
        _exit_if_forked_child(parent_pid, code=1)
        raise
    _exit_if_forked_child(parent_pid, code=0)
    return result


def _clean_up_connections(used: Sequence[BaseDatabaseWrapper]) -> str | None:
    """Clean up what a message handler left open on this thread's database connections.

    Open transactions are rolled back, and unfinished psycopg `copy()` or `stream()` calls are
    ended. Otherwise the thread's later writes would never be committed, or would block. Return a
    description of the handler's mistake, or None if there was none.
    """
    open_cursors = [each.alias for each in used if close_if_streaming(each)]
    open_blocks = [
        each.alias for each in used if atomic_blocks.roll_back_to_depth(each, testcase.depth(each))
    ]
    uncommitted = [each.alias for each in used if atomic_blocks.drop_uncommitted(each)]
    if open_cursors:
        return (
            f"started copy() or stream() on {open_cursors[0]!r} and never finished it. "
            "Use a `with` block."
        )
    if open_blocks:
        return (
            f"entered atomic() on {open_blocks[0]!r} and never left it, so its writes were "
            "rolled back. Use a `with` block."
        )
    if uncommitted:
        return (
            f"turned off autocommit on {uncommitted[0]!r} and did not commit, so its writes were "
            "rolled back. Use atomic()."
        )
    return None


def _exit_if_forked_child(parent_pid: int, *, code: int) -> None:
    """Exit the process if it is a child that the message handler forked.

    The child must not go on consuming, because the message and the connections belong to the
    parent.
    """
    if os.getpid() != parent_pid:
        os._exit(code)
