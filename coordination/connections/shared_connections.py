"""Lets the background threads of a process share a few of Django's PostgreSQL sessions.

Django gives each thread its own connection object. Inside `shared_connections()`, that object
adopts an idle session instead of connecting, and releases it at the end. CONN_MAX_AGE does not
apply. A thread that sends no query to a database borrows nothing there.

A process that visits many databases releases their sessions sooner; see `visits`.
"""

import atexit
import math
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, NamedTuple

import django.db
import psycopg
from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.db.backends.base.base import NO_DB_ALIAS
from django.db.backends.signals import connection_created
from psycopg.pq import TransactionStatus

from coordination import runtime
from coordination.connections import fork_resets, visits
from coordination.connections.bounded_pool import BoundedPool, Loan, PoolExhausted
from coordination.connections.database_errors import is_refusal
from coordination.connections.django_db import patches
from coordination.connections.django_db.connection_state import Proceed
from coordination.connections.django_db.errors import discard
from coordination.connections.django_db.lifecycle import (
    expire_if_read_only,
    is_pooled,
    may_have_ended,
)
from coordination.connections.postgresql import process_pool
from coordination.connections.read_only_sessions import is_read_only, must_replace
from coordination.runtime import clock

IDLE_S = 120.0
"""How long the last session may be unused. A firewall may silently drop an older one."""
WAIT_MAX_S = 10.0
"""How long a thread without a deadline waits for a session while the server refuses new ones."""
URGENT_VISITS_MAX = 4
"""How many visited databases an urgent block uses at once. Any other block uses one."""
SLOT_PAUSES_S = (0.002, 0.01, 0.05, 0.2)
"""The pauses before the attempts to use the slot of a closed session, whose backend must exit."""


@dataclass(slots=True, eq=False)
class _SharedSession:
    """A session that Django has opened and set up."""

    raw: Any
    opened_at: float
    state: dict[str, Any] = field(default_factory=dict)
    """What its last connection object knew about it."""
    pipeline: Any = None

    def usable(self) -> bool:
        if may_have_ended(self.raw):
            return False
        kept_s = clock.monotonic() - self.opened_at
        return not (is_read_only(self.raw) and must_replace(kept_s=kept_s, is_shared=True))

    def close(self) -> None:
        self.raw.close()


@dataclass(slots=True, eq=False)
class _SessionLoan(Loan[_SharedSession]):
    """One block's use of one database."""

    pool: BoundedPool[_SharedSession] | None = None
    block: list[tuple[Any, _SessionLoan]] = field(default_factory=list)
    """All loans of the block, with their connection objects."""

    def connect(self, proceed: Proceed, connection: Any) -> None:
        """Adopt an idle session instead of connecting, if there is one."""
        if connection.vendor != "postgresql" or is_pooled(connection):
            proceed()
        else:
            _borrow(proceed, connection, self)


class _PoolKey(NamedTuple):
    """An alias and its target, which a test runner changes."""

    alias: str
    server: str
    name: str
    user: str


_pools: dict[_PoolKey, BoundedPool[_SharedSession]] = {}


@contextmanager
def shared_connections(*, urgent: bool = False) -> Iterator[None]:
    """Use the process's shared PostgreSQL sessions during the block.

    The block must leave no session state behind, such as SET or LISTEN. A connection that this
    thread already had stays its own, as do those to other kinds of database. Connections from
    Django's pool go back to that pool.

    Outside a transaction, do not keep a cursor while using another database: its session may be
    released early.

    Args:
        urgent: go first, and wait less for a session in use before opening another.
    """
    runtime.check_fork()
    borrowers = []
    for alias in connections:
        with suppress(ImproperlyConfigured):  # its driver is missing, so nothing uses it
            borrowers.append(connections[alias])
    with borrowed_sessions(*borrowers, urgent=urgent):
        yield


@contextmanager
def borrowed_sessions(*borrowers: Any, urgent: bool) -> Iterator[None]:
    """Like `shared_connections`, for the given connection objects."""
    loans: list[tuple[Any, _SessionLoan]] = []
    for connection in borrowers:
        state = patches.state_of(connection)
        if state.loan is None and not connection.in_atomic_block:
            loans.append((connection, loan := _SessionLoan(urgent, block=loans)))
            state.loan = loan
    try:
        yield
    finally:
        for connection, loan in loans:
            patches.state_of(connection).loan = None
            _return_session(connection, loan)
        loans.clear()  # a reference cycle


def close_idle(using: str | None = None) -> None:
    """Close the shared sessions that are not in use, for one database alias or for all."""
    runtime.check_fork()
    for (alias, *_), pool in list(_pools.items()):
        if using in (None, alias):
            pool.drop()


def _borrow(connect: Proceed, connection: Any, loan: _SessionLoan) -> None:
    def open_session() -> _SharedSession:
        try:
            connect()
        except BaseException:
            discard(connection)  # the session may be set up only in part
            raise
        connection.close_at = None
        return _SharedSession(connection.connection, clock.monotonic())

    if loan.pool is not None:  # the block connects a second time
        _drop_others_if_lost(loan)
        loan.pool.release(loan, reuse=False)
    loan.pool = _pool_of(connection)
    if connection.alias in visits.current().servers:
        _end_earlier_visits(loan)
    opener = partial(_open_or_make_room, open_session, connection, loan)
    # `connect_by` sets the driver's deadline.
    until = getattr(connection.Database, "until", clock.monotonic() + WAIT_MAX_S)
    try:
        session = loan.pool.acquire(loan, opener, until)
    except BaseException as error:
        loan.pool.release(loan, reuse=True)
        if isinstance(error, PoolExhausted):
            raise psycopg.OperationalError(str(error)) from error
        raise
    if connection.connection is not session.raw:
        patches.attach_session(connection, session.raw, session.state)
        patches.state_of(connection).pipeline = session.pipeline
        fork_resets.note_connection(connection=connection)


def _end_earlier_visits(loan: _SessionLoan) -> None:
    """Release the block's oldest sessions, or a loop over all databases would hold them all."""
    visited = visits.current().servers
    earlier = [
        (connection, held) for connection, held in _resting(loan) if connection.alias in visited
    ]
    staying = URGENT_VISITS_MAX - 1 if loan.is_urgent else 0
    for connection, held in earlier[staying:]:
        _return_session(connection, held)


def _resting(loan: _SessionLoan) -> list[tuple[Any, _SessionLoan]]:
    """Return the block's loans whose sessions have no transaction or statement, newest first."""
    resting = [
        (connection, held)
        for connection, held in loan.block
        if held.connection is not None
        and not connection.in_atomic_block
        and patches.state_of(connection).pending is None
        and held.connection.raw.pgconn.transaction_status == TransactionStatus.IDLE
    ]
    return sorted(resting, key=lambda pair: -pair[1].busy_since)


def _open_or_make_room(
    open_session: Callable[[], _SharedSession], connection: Any, loan: _SessionLoan
) -> _SharedSession:
    """Open a session. On a full server, urgent work takes the slot of another database's."""
    try:
        return open_session()
    except psycopg.OperationalError as error:
        if not (visits.current().servers and is_refusal(error)):
            raise
        if not loan.is_urgent or _pool_of(connection).size or not _close_neighbor(connection):
            # Two threads could otherwise each wait for the session that the other holds.
            for other, held in _resting(loan):
                _return_session(other, held)
            raise
    for pause_s in SLOT_PAUSES_S:
        with suppress(psycopg.OperationalError):
            return open_session()
        time.sleep(pause_s)
    return open_session()


def _close_neighbor(connection: Any) -> bool:
    """Close an idle session with a visited database of the same server, if there is one."""
    server = _key_of(connection).server
    return any(
        pool.close_one()
        for key, pool in list(_pools.items())
        if key.server == server and key.alias in visits.current().servers
    )


def _key_of(connection: Any) -> _PoolKey:
    entry = connection.settings_dict
    return _PoolKey(
        alias=connection.alias,
        server=visits.address_of(entry),
        name=str(entry["NAME"]),
        user=str(entry["USER"]),
    )


def _pool_of(connection: Any) -> BoundedPool[_SharedSession]:
    key = _key_of(connection)
    return _pools.get(key) or _pools.setdefault(key, _new_pool(connection.alias))


def _new_pool(using: str) -> BoundedPool[_SharedSession]:
    # A thread borrows at most one session, so the number of threads is the limit.
    return BoundedPool(
        size_max=math.inf, idle_s=IDLE_S, has_spare=lambda: process_pool.pool_of(using).has_spare()
    )


def _return_session(connection: Any, loan: _SessionLoan) -> None:
    raw = connection.connection
    session = loan.connection
    state = patches.state_of(connection)
    is_detached = False
    with suppress(django.db.Error):  # the session is gone then
        if state.pipeline is not None:
            state.pipeline.drain()
        if connection.errors_occurred or session is None:  # shared ones expire in their pool
            expire_if_read_only(connection)
        _drop_others_if_lost(loan)
        if session is not None and raw is session.raw and _is_reusable(connection, raw):
            session.state = patches.detach_session(connection)
            session.pipeline = state.pipeline
            state.pipeline = None
            is_detached = True
        elif raw is not None and (loan.pool or connection.errors_occurred or is_pooled(connection)):
            connection.close()
    if loan.pool is not None:
        is_transient = visits.current().is_transient(connection.alias)
        loan.pool.release(loan, reuse=is_detached and not is_transient)
        loan.pool = None


def _drop_others_if_lost(loan: _SessionLoan) -> None:
    # After a failover the idle sessions look open too, and each would cost a timeout.
    if loan.pool is not None and loan.connection is not None and loan.connection.raw.closed:
        loan.pool.drop()


def _is_reusable(connection: Any, raw: Any) -> bool:
    return (
        not (raw.closed or connection.errors_occurred or connection.in_atomic_block)
        and raw.pgconn.transaction_status == TransactionStatus.IDLE
        and raw.autocommit == connection.settings_dict["AUTOCOMMIT"]
    )


def _reset_after_fork() -> None:
    for pool in _pools.values():
        for session in pool.disown():
            fork_resets.close_socket(session.raw)
    _pools.clear()


def _close_before_test_database_is_dropped(*, connection: Any, **_: Any) -> None:
    if connection.alias == NO_DB_ALIAS:
        close_idle()


atexit.register(close_idle)
runtime.register(after_fork=_reset_after_fork, before_patch=close_idle, after_patch=_pools.clear)
connection_created.connect(_close_before_test_database_is_dropped, dispatch_uid=__name__)
