"""Track whether the transaction around a write was committed or rolled back.

Django has no rollback hook, and `on_commit()` is no substitute: it is not allowed in a participant
or under manual transaction management, and it never runs in a `TestCase`. So the methods that end
a transaction are wrapped on the connection's class, the first time a guarded row is written in one.
"""

import os
import secrets
import threading
import weakref
from collections import deque
from collections.abc import Callable, Hashable
from enum import Enum, auto
from functools import wraps
from typing import Any

from django.db import connections

from coordination.connections.database import commit_is_held, in_transaction

_LOG = "concord_write_log"
"""Attribute of a connection: the `WriteLog` of its open transaction."""


class Outcome(Enum):
    """What became of a write."""

    PENDING = auto()
    COMMITTED = auto()
    ROLLED_BACK = auto()
    PREPARED = auto()
    """A distributed transaction decides it, possibly in another process: see `Write.resolve`."""


class Write:
    """The writes between two savepoints of a transaction, which share one outcome."""

    def __init__(self, using: str, position: int, xid: str | None) -> None:
        self.outcome = Outcome.PENDING
        self.using = using
        self.position = position
        self.xid = xid
        self._key: str | None = None

    def resolve(self) -> None:
        """Ask PostgreSQL how the prepared transaction ended. It stays PREPARED if it has not."""
        with connections[self.using].cursor() as cursor:
            cursor.execute("SELECT pg_xact_status(%s::xid8)", [self.xid])
            (status,) = cursor.fetchone()
        if status != "in progress":
            self.outcome = Outcome.COMMITTED if status == "committed" else Outcome.ROLLED_BACK

    def export(self) -> str:
        """Return a key for pickles, with which `find_write` finds this write in this process."""
        if self._key is None:
            self._key = secrets.token_hex(12)
            _exported[os.getpid(), self._key] = self
            _recently_exported.append(self)
        return self._key


_exported: "weakref.WeakValueDictionary[tuple[int, str], Write]" = weakref.WeakValueDictionary()
_recently_exported: deque[Write] = deque(maxlen=1000)
"""Keeps writes alive to which only a pickle refers."""


def find_write(key: str) -> Write | None:
    """Return the exported write, or None if this process does not know its outcome."""
    return _exported.get((os.getpid(), key))


class WriteLog:
    """The guarded writes of one open transaction."""

    def __init__(self, using: str, xid: str | None) -> None:
        self._using = using
        self._xid = xid
        self._writes: list[Write] = []
        self._current: Write | None = None
        self._savepoints: dict[str, int] = {}
        self._notes: dict[Hashable, list[tuple[Write, Any]]] = {}

    def write(self) -> Write:
        """Return the `Write` that a statement sent now belongs to."""
        if self._current is None:
            self._current = Write(self._using, len(self._writes), self._xid)
            self._writes.append(self._current)
        return self._current

    def note(self, key: Hashable, value: Any) -> None:
        """Attach a value to the current write, unless it already has one under this key."""
        write, notes = self.write(), self.notes(key)
        if not notes or notes[-1][0] is not write:
            self._notes.setdefault(key, notes).append((write, value))

    def notes(self, key: Hashable) -> list[tuple[Write, Any]]:
        """Return the notes of the writes that were not rolled back, oldest first."""
        notes = self._notes.get(key, [])
        while notes and notes[-1][0].outcome is Outcome.ROLLED_BACK:
            notes.pop()
        return notes

    def savepoint(self, sid: str) -> None:
        """Record that a savepoint was created."""
        self._savepoints[sid] = len(self._writes)
        self._current = None

    def roll_back_to(self, sid: str) -> None:
        """Mark the writes since the savepoint. An unknown savepoint is older than this log."""
        position = self._savepoints.get(sid, 0)
        for write in self._writes[position:]:
            write.outcome = Outcome.ROLLED_BACK
        del self._writes[position:]
        self._current = None

    def finish(self, *, committed: bool) -> None:
        """Give the remaining writes the outcome of the transaction."""
        success = Outcome.COMMITTED if self._xid is None else Outcome.PREPARED
        for write in self._writes:
            write.outcome = success if committed else Outcome.ROLLED_BACK


_open_logs: "weakref.WeakSet[WriteLog]" = weakref.WeakSet()
_wrapped: set[type] = set()
_wrapping = threading.Lock()


def open_log(using: str) -> WriteLog | None:
    """Return the log of the open transaction, starting one if needed; None in autocommit mode."""
    if not in_transaction(using):
        return None
    connection = connections[using]
    log: WriteLog | None = getattr(connection, _LOG, None)
    if log is None:
        if type(connection) not in _wrapped:
            _wrap(type(connection))
        log = WriteLog(using, _branch_xid(using))
        setattr(connection, _LOG, log)
        _open_logs.add(log)
    return log


def existing_log(using: str | None) -> WriteLog | None:
    """Return the log of the open transaction, if that has written a guarded row."""
    # This runs for each row that is loaded, and looking up a connection is slow.
    if not _open_logs or using is None or using not in connections.settings:
        return None
    return getattr(connections[using], _LOG, None)


def _branch_xid(using: str) -> str | None:
    if connections[using].vendor != "postgresql" or not commit_is_held(using):
        return None
    with connections[using].cursor() as cursor:
        cursor.execute("SELECT pg_current_xact_id()::text")
        return str(cursor.fetchone()[0])


def _wrap(cls: type) -> None:
    hooks: dict[str, Callable[..., Any]] = {
        "commit": _commit,
        "rollback": _rollback,
        "_close": _disconnect,
        "connect": _disconnect,
        "savepoint": _savepoint,
        "savepoint_rollback": _savepoint_rollback,
    }
    with _wrapping:
        if cls not in _wrapped:
            for name, hook in hooks.items():
                setattr(cls, name, _hooked(getattr(cls, name), hook))
            _wrapped.add(cls)


def _hooked(method: Callable[..., Any], hook: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(method)
    def wrapper(connection: Any, *args: Any, **kwargs: Any) -> Any:
        log = getattr(connection, _LOG, None)
        if log is None:
            return method(connection, *args, **kwargs)
        return hook(method, connection, log, *args, **kwargs)

    return wrapper


def _commit(commit: Callable[..., Any], connection: Any, log: WriteLog) -> None:
    committed = False
    try:
        # PostgreSQL answers the COMMIT of a failed transaction with a rollback and no error.
        failed = _has_failed(connection)
        commit(connection)
        committed = not failed
    finally:
        # An unknown outcome counts as a rollback: the next save is then refused, never wrong.
        if not connection.in_atomic_block:  # Django refuses to commit inside a block
            _finish(connection, log, committed=committed)


def _has_failed(connection: Any) -> bool:
    raw = connection.connection
    if connection.vendor != "postgresql" or raw is None:
        return False
    return bool(raw.info.transaction_status.name == "INERROR")


def _rollback(rollback: Callable[..., Any], connection: Any, log: WriteLog) -> None:
    if not connection.in_atomic_block:
        _finish(connection, log, committed=False)
    rollback(connection)


def _disconnect(method: Callable[..., Any], connection: Any, log: WriteLog) -> Any:
    _finish(connection, log, committed=False)
    return method(connection)


def _savepoint(savepoint: Callable[..., Any], connection: Any, log: WriteLog) -> Any:
    sid = savepoint(connection)
    log.savepoint(sid)
    return sid


def _savepoint_rollback(
    roll_back: Callable[..., Any], connection: Any, log: WriteLog, sid: str
) -> None:
    log.roll_back_to(sid)
    roll_back(connection, sid)


def _finish(connection: Any, log: WriteLog, *, committed: bool) -> None:
    # A backend and its subclass may both be wrapped; the inner call has finished the log then.
    if getattr(connection, _LOG) is log:
        setattr(connection, _LOG, None)
        _open_logs.discard(log)
        log.finish(committed=committed)
