"""The guards of a transaction, and the one function that makes its COMMIT or PREPARE TRANSACTION.

A *guard* is a lock that a transaction needs. It attaches to the transaction, as `guard_scopes`
describes, and `commit_sql` consumes it. So each guard is checked once, before the commit.

If the lock is stored in the transaction's own PostgreSQL database, the commit *pins* it: a row lock
keeps other callers from getting it until the transaction has ended. This process checks the other
guards.
"""

import json
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, NamedTuple, Protocol

import django.db
from psycopg.pq import TransactionStatus

from coordination.connections.database_errors import sqlstate_of
from coordination.connections.django_db import patches
from coordination.connections.django_db.connection_state import Proceed
from coordination.connections.django_db.errors import CommitRefused
from coordination.connections.django_db.pending_query import PendingQuery, ascii_literal, quote

LEASE_IS_GONE = "CL004"
"""The SQLSTATE that `concord_lock_pin` raises. Its message has the request's id."""
PREPARE_TAG = "PREPARE TRANSACTION"

# The pin runs with the settings of the store's own sessions. The project's are then restored, so
# that the commit runs its deferred triggers as it does without a lock.
_ACT_AS_STORE = """
SELECT set_config('concord.pin_login', session_user, true),
    set_config('concord.pin_role', current_setting('role'), true),
    set_config('concord.pin_path', current_setting('search_path'), true),
    set_config('session_authorization', NULL, true),
    set_config('role', {role}, true), set_config('search_path', {search_path}, true)"""
_PIN_AND_RESTORE = """
SELECT concord_lock_pin({leases}, {is_written}),
    set_config('session_authorization', current_setting('concord.pin_login'), true),
    set_config('role', current_setting('concord.pin_role'), true),
    set_config('search_path', current_setting('concord.pin_path'), true)"""


class StoreSession(NamedTuple):
    """The database of a PostgreSQL lock store, and the settings with which the store reaches it."""

    using: str
    role: str
    search_path: str


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredLease:
    """What identifies a lease in a PostgreSQL store."""

    session: StoreSession
    kind: str
    name: str
    call: str
    token: int


class CommitGuard(Protocol):
    """A lock that a transaction needs."""

    @property
    def applies(self) -> bool:
        """Return False if the lock has no say, as after its code has released it."""

    @property
    def lost(self) -> str | None:
        """Return why the lock was lost, or None. This normally does no I/O."""

    def lease_in(self, using: str) -> StoredLease | None:
        """Return the lease if this database can pin it."""

    def refuse(self, reason: str | None) -> CommitRefused:
        """Record a refused commit, and return its error. None means that the pin has failed."""


class TransactionGuards(dict[object, CommitGuard]):
    """The guards of a connection's open transaction, by lock. This is a layer of the connection."""

    def commit(self, proceed: Proceed, connection: Any) -> None:
        """Send the pin and COMMIT in one message. Django's own commit then has nothing to send."""
        sql = commit_sql(connection)
        if sql.pin:
            sql.send(connection, sql.text)
        proceed()


def of(connection: Any) -> TransactionGuards:
    """Return the guards of the connection's open transaction, for the caller to add one."""
    state = patches.state_of(connection)
    if not isinstance(state.guards, TransactionGuards):
        state.guards = TransactionGuards()
    return state.guards


def take(connection: Any) -> list[CommitGuard]:
    """Remove the guards of the connection's transaction, and return those that apply."""
    state = patches.existing_state(connection)
    if state is None or state.guards is None:
        return []
    guards = of(connection)
    state.guards = None
    return [guard for guard in guards.values() if guard.applies]


def give(connection: Any, guards: Iterable[CommitGuard]) -> None:
    """Let the commit of this connection check guards that `take` has returned."""
    of(connection).update({guard: guard for guard in guards})


def require_held(guards: Iterable[CommitGuard]) -> None:
    """Raise CommitRefused if one of the locks is known to be lost."""
    for guard in guards:
        if guard.applies and (reason := guard.lost) is not None:
            raise guard.refuse(reason)


@dataclass(frozen=True, slots=True, kw_only=True)
class CommitSql:
    """The statements that end a transaction. None has parameters."""

    pin: Sequence[str]
    """What must run before `command`. It is empty if the database stores none of the locks."""
    command: str
    tag: str
    """PostgreSQL's reply to `command`. It answers ROLLBACK if the transaction has failed."""
    pinned: Sequence[tuple[CommitGuard, StoredLease]]

    @property
    def text(self) -> str:
        """Return all statements as one message."""
        return "; ".join([*self.pin, self.command])

    def refusal_in(self, error: BaseException) -> CommitRefused | None:
        """Return the exception that stands for an error of the pin, or None for other errors."""
        if sqlstate_of(error) == LEASE_IS_GONE:
            for guard, lease in self.pinned:
                if lease.call in str(error):
                    return guard.refuse(None)
        return None

    def send(self, connection: Any, text: str) -> None:
        """Run `text`, which may include the pin. Raises CommitRefused and Django's errors."""
        try:
            PendingQuery(connection, text.encode()).results()
        except django.db.Error as error:
            if refusal := self.refusal_in(error):
                raise refusal from None
            raise


def commit_sql(
    connection: Any, *, prepare_as: str | None = None, is_written: bool = False
) -> CommitSql:
    """Consume the guards of the connection's transaction, and return the statements that end it.

    The caller sends them, perhaps with its own. Raises CommitRefused if a lock that this database
    cannot pin is lost.

    Args:
        connection: has the open transaction.
        prepare_as: the name under which to prepare the transaction, instead of committing it.
        is_written: pin even if the transaction has only read, because it shares a commit.
    """
    pinned = []
    for guard in take(connection):
        if _can_pin(connection) and (lease := guard.lease_in(connection.alias)):
            pinned.append((guard, lease))
        else:
            require_held([guard])
    pin = _pin(pinned, is_written=is_written) if pinned else ()
    if prepare_as is None:
        return CommitSql(pin=pin, command="COMMIT", tag="COMMIT", pinned=pinned)
    command = f"{PREPARE_TAG} {ascii_literal(prepare_as)}"
    return CommitSql(pin=pin, command=command, tag=PREPARE_TAG, pinned=pinned)


def pin_early(connection: Any) -> None:
    """Check the guards now, for a commit that follows another database's and must not fail."""
    sql = commit_sql(connection, is_written=True)
    if sql.pin:
        sql.send(connection, "; ".join(sql.pin))


def rehearse(connection: Any) -> None:
    """Check the guards as a commit would, in the transaction of a `TestCase`, which goes on."""
    sql = commit_sql(connection)
    if sql.pin:
        try:
            sql.send(connection, "; ".join(["SAVEPOINT concord_pin", *sql.pin]))
        finally:  # the pin would block the release
            sql.send(connection, "ROLLBACK TO concord_pin; RELEASE concord_pin")


def _can_pin(connection: Any) -> bool:
    raw = patches.session_of(connection) if connection.vendor == "postgresql" else None
    return raw is not None and raw.pgconn.transaction_status == TransactionStatus.INTRANS


def _pin(pinned: Sequence[tuple[CommitGuard, StoredLease]], *, is_written: bool) -> Sequence[str]:
    # Only the server knows whether it can pin. If it cannot, it applies this process's verdict.
    rows = [
        (lease.kind, lease.name, lease.call, guard.lost is not None, lease.token)
        for guard, lease in pinned
    ]
    leases = ascii_literal(json.dumps(sorted(rows)))  # the order in which the store locks rows
    _, first = pinned[0]
    pin = _PIN_AND_RESTORE.format(leases=leases, is_written=is_written)
    return _act_as_store(first.session), pin


@lru_cache(maxsize=64)
def _act_as_store(session: StoreSession) -> str:
    return _ACT_AS_STORE.format(role=quote(session.role), search_path=quote(session.search_path))
