"""Runs a callback when a database transaction ends, in whatever way.

`on_commit()` alone is not enough. Django drops its callbacks on a rollback, and skips the remaining
ones if one raises. A finalizer on the callback would wait for the garbage collector, because a
traceback can keep the callback alive.
"""

from collections.abc import Callable
from contextlib import ExitStack
from typing import Any

from django.db.backends.base.base import BaseDatabaseWrapper

from coordination.connections.django_db import patches

_CALLBACKS = "concord_end_callbacks"
"""Attribute of a connection: the callbacks of its open transaction."""


class _EndCallback:
    """A callback that runs to its end only once, and the savepoints that it was registered in."""

    def __init__(self, call: Callable[[], object], connection: BaseDatabaseWrapper) -> None:
        self._call: Callable[[], object] | None = call
        self.savepoints = set(connection.savepoint_ids)

    def __call__(self) -> None:
        if self._call is not None:
            self._call()
            self._call = None


def on_transaction_end(connection: BaseDatabaseWrapper, call: Callable[[], object]) -> None:
    """Run `call` when the work of the current `atomic()` block is committed or rolled back.

    After a commit, it runs in order with the `on_commit` callbacks, and also if one of them raises.
    If `call` itself raises there, for example because of a signal handler, it runs once more.
    """
    patches.hook_backend_methods(type(connection), _HOOKS, attribute=_CALLBACKS)
    callback = _EndCallback(call, connection)
    if getattr(connection, _CALLBACKS, None) is None:
        setattr(connection, _CALLBACKS, [])
    getattr(connection, _CALLBACKS).append(callback)
    connection.on_commit(callback)


def _set_autocommit(
    method: Callable[..., None], connection: Any, callbacks: list[_EndCallback], *a: Any, **kw: Any
) -> None:
    """Django calls this last in the outermost `atomic()`, and runs `on_commit` callbacks in it."""
    if connection.in_atomic_block or not (a[0] if a else kw.get("autocommit")):
        method(connection, *a, **kw)
        return
    try:
        setattr(connection, _CALLBACKS, None)  # an `on_commit` callback may begin a transaction
        method(connection, *a, **kw)
    finally:
        _run(callbacks)


def _end_manually(
    method: Callable[..., None], connection: Any, callbacks: list[_EndCallback]
) -> None:
    """Commit or roll back. If autocommit is off, no call of `set_autocommit` follows."""
    method(connection)
    if not connection.commit_on_exit:
        setattr(connection, _CALLBACKS, None)
        _run(callbacks)


def _close(method: Callable[..., None], connection: Any, callbacks: list[_EndCallback]) -> None:
    try:
        method(connection)
    finally:
        # Django does not close an in-memory SQLite database.
        if connection.connection is None or connection.closed_in_transaction:
            setattr(connection, _CALLBACKS, None)
            _run(callbacks)


def _savepoint_rollback(
    method: Callable[..., None], connection: Any, callbacks: list[_EndCallback], sid: str
) -> None:
    method(connection, sid)
    _run([each for each in callbacks if sid in each.savepoints])
    callbacks[:] = [each for each in callbacks if sid not in each.savepoints]


def _run(callbacks: list[_EndCallback]) -> None:
    with ExitStack() as stack:  # runs them all, even if one raises
        for callback in reversed(callbacks):
            stack.callback(callback)


_HOOKS: dict[str, Callable[..., None]] = {
    "set_autocommit": _set_autocommit,
    "commit": _end_manually,
    "rollback": _end_manually,
    "close": _close,
    "savepoint_rollback": _savepoint_rollback,
}
