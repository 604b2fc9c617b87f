"""Track whether the transaction around a write was committed or rolled back."""

import os
import secrets
import weakref
from collections import deque
from collections.abc import Hashable
from enum import Enum, auto
from typing import Any

from django.db import connections

from coordination.connections.django_db import patches, transaction_events
from coordination.connections.django_db.database import in_transaction


class WriteOutcome(Enum):
    """Whether a write was committed or rolled back."""

    PENDING = auto()
    COMMITTED = auto()
    ROLLED_BACK = auto()
    PREPARED = auto()
    """The write is in a prepared transaction, which another process may commit or roll back.

    See `WriteGroup.resolve`.
    """


class WriteGroup:
    """The database writes between two savepoints, which commit or roll back together."""

    def __init__(self, using: str, position: int, xid: str | None) -> None:
        self.outcome = WriteOutcome.PENDING
        self.using = using
        self.position = position
        self.xid = xid
        self._key: str | None = None

    def resolve(self) -> None:
        """Update `outcome` if PostgreSQL reports that the prepared transaction has finished."""
        with connections[self.using].cursor() as cursor:
            cursor.execute("SELECT pg_xact_status(%s::xid8)", [self.xid])
            (status,) = cursor.fetchone()
        if status != "in progress":
            self.outcome = (
                WriteOutcome.COMMITTED if status == "committed" else WriteOutcome.ROLLED_BACK
            )

    def export(self) -> str:
        """Return a key that stands for this group of writes in a pickled model instance.

        After unpickling in the same process, `find_write` looks the group up by that key.
        """
        if self._key is None:
            self._key = secrets.token_hex(12)
            _exported[os.getpid(), self._key] = self
            _recently_exported.append(self)
        return self._key


_exported: weakref.WeakValueDictionary[tuple[int, str], WriteGroup] = weakref.WeakValueDictionary()
_recently_exported: deque[WriteGroup] = deque(maxlen=1000)
"""Keeps the `WriteGroup`s of recently pickled model instances from being garbage-collected.

An unpickled instance needs its group to learn whether its last save was rolled back.
"""


def find_write(key: str) -> WriteGroup | None:
    """Return the `WriteGroup` that was exported with this key, or None if this process lacks it."""
    return _exported.get((os.getpid(), key))


class WriteLog:
    """Tracks the writes to fenced and versioned rows in one open database transaction."""

    def __init__(self, using: str, xid: str | None) -> None:
        self._using = using
        self._xid = xid
        self._writes: list[WriteGroup] = []
        self._current: WriteGroup | None = None
        self._savepoints: dict[str, int] = {}
        self._notes: dict[Hashable, list[tuple[WriteGroup, Any]]] = {}

    def write(self) -> WriteGroup:
        """Return the `WriteGroup` that tracks whether a write made now commits or rolls back."""
        if self._current is None:
            self._current = WriteGroup(self._using, len(self._writes), self._xid)
            self._writes.append(self._current)
        return self._current

    def note(self, key: Hashable, value: Any) -> None:
        """Remember `value` under `key` until the current writes are rolled back.

        For example, a save notes the row's previous version, and `notes(key)` returns it. Only the
        first value for a key since the last savepoint is kept.
        """
        write, notes = self.write(), self.notes(key)
        if not notes or notes[-1][0] is not write:
            self._notes.setdefault(key, notes).append((write, value))

    def notes(self, key: Hashable) -> list[tuple[WriteGroup, Any]]:
        """Return the values that `note()` attached under `key`, as (`WriteGroup`, value) pairs.

        The oldest comes first. Values attached to writes that were rolled back are left out.
        """
        notes = self._notes.get(key, [])
        while notes and notes[-1][0].outcome is WriteOutcome.ROLLED_BACK:
            notes.pop()
        return notes

    def savepoint(self, sid: str) -> None:
        """Record that a savepoint was created."""
        self._savepoints[sid] = len(self._writes)
        self._current = None

    def roll_back_to(self, sid: str) -> None:
        """Mark the writes since the savepoint `sid` as rolled back.

        If this log has no record of `sid`, the savepoint is older than every tracked write, so all
        writes are marked.
        """
        position = self._savepoints.get(sid, 0)
        for write in self._writes[position:]:
            write.outcome = WriteOutcome.ROLLED_BACK
        del self._writes[position:]
        self._current = None

    def finish(self, *, committed: bool) -> None:
        """Mark the transaction's remaining writes as committed, prepared or rolled back."""
        _open_logs.discard(self)
        success = WriteOutcome.COMMITTED if self._xid is None else WriteOutcome.PREPARED
        for write in self._writes:
            write.outcome = success if committed else WriteOutcome.ROLLED_BACK


_open_logs: weakref.WeakSet[WriteLog] = weakref.WeakSet()


def open_log(using: str) -> WriteLog | None:
    """Return the open transaction's `WriteLog`, created if needed, or None in autocommit mode."""
    if not in_transaction(using):
        return None
    events = transaction_events.of(connections[using])
    if not isinstance(events.tracker, WriteLog):
        events.tracker = WriteLog(using, _branch_xid(using))
        _open_logs.add(events.tracker)
    return events.tracker


def existing_log(using: str | None) -> WriteLog | None:
    """Return the open transaction's `WriteLog`, or None if it wrote no fenced or versioned row."""
    # This runs for each row that is loaded, and looking up a connection is slow.
    if not _open_logs or using is None or using not in connections.settings:
        return None
    tracker = transaction_events.of(connections[using]).tracker
    return tracker if isinstance(tracker, WriteLog) else None


def _branch_xid(using: str) -> str | None:
    if connections[using].vendor != "postgresql" or not patches.commit_is_intercepted(using):
        return None
    with connections[using].cursor() as cursor:
        cursor.execute("SELECT pg_current_xact_id()::text")
        return str(cursor.fetchone()[0])
