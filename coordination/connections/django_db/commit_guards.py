"""Lets a transaction commit only while the locks that it has run under are held.

A lock's `with` block has a guard. The guard applies to each commit in its context, and to the
transactions that are still open when the block ends. Each commit checks its guards without I/O.

If the lock is stored in the transaction's own PostgreSQL database, the commit also *pins* it: a row
lock keeps the lease from being removed until the transaction has ended.
"""

import json
import weakref
from collections.abc import Collection, Iterable, Sequence
from contextvars import ContextVar
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, Protocol

import django.db

from coordination.connections.database_errors import sqlstate_of
from coordination.connections.django_db.connection_state import Proceed
from coordination.connections.django_db.pending_query import PendingQuery, ascii_literal, quote

LEASE_IS_GONE = "CL004"
"""The SQLSTATE that `concord_lock_pin` raises. Its message has the request's id."""

# Deferred triggers belong to the project, so they run before its settings are reset. A setting is
# reset, for this transaction, only if it would hide the locks.
_REACH_LOCKS = """
SET CONSTRAINTS ALL IMMEDIATE;
SELECT CASE WHEN to_regclass('concord_lock_claim') IS NULL
    THEN set_config('search_path', NULL, true) END,
    CASE WHEN has_table_privilege(to_regclass('concord_lock_claim'), 'UPDATE') IS NOT TRUE
    THEN set_config('role', {role}, true) END"""


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredLease:
    """What identifies a lease in a PostgreSQL store."""

    kind: str
    name: str
    call: str


class CommitGuard(Protocol):
    """A lock that a transaction needs."""

    @property
    def applies(self) -> bool:
        """Return False once the code has released the lock."""

    @property
    def lost(self) -> str | None:
        """Return why the lock was lost, or None. This does no I/O."""

    def lease_in(self, using: str) -> StoredLease | None:
        """Return the lease if this database can pin it."""

    def refuse(self, reason: str | None) -> Exception:
        """Record a refused commit, and return its error. None means that the lease is gone."""


# A guard must not keep a forgotten grant alive, which would go on being renewed.
_entered: ContextVar[tuple[weakref.ref[CommitGuard], ...]] = ContextVar(
    "concord_commit_guards", default=()
)


def enter(guards: Collection[CommitGuard]) -> None:
    """Apply guards to the commits of the current context."""
    leave(guards)
    _entered.set((*_entered.get(), *map(weakref.ref, guards)))


def leave(guards: Collection[CommitGuard]) -> None:
    """Undo `enter`. A copy of the context keeps each guard, for as long as that applies."""
    ids = set(map(id, guards))
    _entered.set(tuple(weakref.ref(other) for other in of_context() if id(other) not in ids))


def of_context() -> list[CommitGuard]:
    """Return the guards of the `with` blocks around the current code."""
    return [guard for ref in _entered.get() if (guard := ref()) is not None and guard.applies]


def require_held(guards: Iterable[CommitGuard]) -> None:
    """Raise LockLost if one of the locks is known to be lost."""
    for guard in guards:
        if guard.applies and (reason := guard.lost) is not None:
            raise guard.refuse(reason)


def pin_sql(guards: Iterable[CommitGuard], using: str, *, is_written: bool) -> str:
    """Return the statement that pins the leases in this database, or "" if it has none.

    Without `is_written`, the statement does nothing unless the transaction has written.
    """
    leases = {guard.lease_in(using) for guard in guards if guard.applies}
    rows = [[lease.kind, lease.name, lease.call] for lease in leases if lease is not None]
    if not rows:
        return ""
    return f"SELECT concord_lock_pin({ascii_literal(json.dumps(rows))}, {is_written})"


def refusal_in(error: BaseException, guards: Iterable[CommitGuard], using: str) -> Exception | None:
    """Return the LockLost that stands for an error of the statement of `pin_sql`, if it is one."""
    if sqlstate_of(error) == LEASE_IS_GONE:
        for guard in guards:
            if (lease := guard.lease_in(using)) is not None and lease.call in str(error):
                return guard.refuse(None)
    return None


@dataclass(frozen=True, slots=True)
class PinnedCommit:
    """A layer of a connection that sends the pin in the same message as COMMIT."""

    guards: Sequence[CommitGuard]

    def commit(self, proceed: Proceed, connection: Any) -> None:
        """Commit, unless a lease is gone. Django's own COMMIT then finds nothing to send."""
        if pin := pin_sql(self.guards, connection.alias, is_written=False):
            reach = _reach_locks(connection.settings_dict["OPTIONS"].get("assume_role"))
            try:
                PendingQuery(connection, f"{reach}; {pin}; COMMIT".encode()).results()
            except django.db.Error as error:
                if refusal := refusal_in(error, self.guards, connection.alias):
                    raise refusal from None
                raise
        proceed()


@lru_cache(maxsize=64)
def _reach_locks(role: str | None) -> str:
    return _REACH_LOCKS.format(role=quote(role))
