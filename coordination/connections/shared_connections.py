"""Lets the background threads of a process share a few of Django's PostgreSQL sessions.

Django gives each thread its own connection object. Inside `shared_connections()`, that object
adopts an idle session instead of connecting, and gives it back at the end. CONN_MAX_AGE does not
apply. A thread that sends no query to a database borrows nothing there.
"""

import atexit
import math
import select
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any

import django.db
from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.db.backends.base.base import NO_DB_ALIAS
from django.db.backends.signals import connection_created
from psycopg.pq import TransactionStatus

from coordination import runtime
from coordination.connections import fork_resets
from coordination.connections.django_db import patches
from coordination.connections.django_db.errors import close_if_standby, is_read_only
from coordination.connections.django_db.lifecycle import is_pooled
from coordination.runtime import clock

SESSIONS = 2
"""How many sessions stay open for each database, and how many threads borrow without waiting."""
STUCK_S, WAIT_S = 0.25, 0.5
"""How long one borrower can make others wait, and the longest wait in total."""
SURPLUS_IDLE_S = 30.0
"""How long the further sessions of a burst stay open while they are unused."""
IDLE_S = 120.0
"""How long any session may be unused. A firewall may silently drop one that is idle for longer."""
READ_ONLY_S = 30.0
"""How long a session with a standby is reused. Its address may lead to the primary by then."""

_LOAN = "concord_loan"


@dataclass(slots=True, eq=False)
class _Loan:
    """One block's use of one database."""

    is_urgent: bool
    lender: "_Lender | None" = None
    raw: Any = None
    opened_at: float = -math.inf


@dataclass(frozen=True, slots=True)
class _IdleSession:
    raw: Any
    state: dict[str, Any]
    opened_at: float
    idle_since: float

    def is_usable(self) -> bool:
        now = clock.monotonic()
        if self.raw.closed or now - self.idle_since > IDLE_S:
            return False
        if is_read_only(self.raw) and now - self.opened_at > READ_ONLY_S:
            return False
        poll = select.poll()
        poll.register(self.raw.fileno(), select.POLLIN)
        return not poll.poll(0)  # the server writes to an idle session only to end it


class _Lender:
    """The idle sessions of one database. The newest is reused first, so that the rest expire."""

    def __init__(self) -> None:
        self.idle: list[_IdleSession] = []
        self._stuck_at: dict[_Loan, float] = {}
        self._changed = threading.Condition()

    def admit(self, loan: _Loan, until: float) -> None:
        """Wait until fewer than `SESSIONS` borrowers are at work, or until the time `until`."""
        with self._changed:
            while (now := clock.monotonic()) < until:
                working = [at for at in self._stuck_at.values() if at > now]
                if len(working) < SESSIONS:
                    break
                self._changed.wait(min(until, *working) - now)
            self._stuck_at[loan] = now + STUCK_S

    def take(self) -> _IdleSession | None:
        """Return a usable idle session, or None."""
        with self._changed:
            while self.idle:
                if (session := self.idle.pop()).is_usable():
                    return session
                session.raw.close()
        return None

    def end_loan(self, loan: _Loan, session: _IdleSession | None) -> None:
        """Take `session` back, and admit the next borrower."""
        with self._changed:
            if session is not None:
                self.idle.append(session)
            if self._stuck_at.pop(loan, None) is not None:
                self._changed.notify()

    def close(self, *, idle_s: float = 0.0, keep: int = 0) -> None:
        """Close the sessions that have been idle for `idle_s`, except the `keep` newest."""
        with self._changed:
            while len(self.idle) > keep and clock.monotonic() - self.idle[0].idle_since >= idle_s:
                self.idle.pop(0).raw.close()


_lenders: dict[tuple[str, ...], _Lender] = {}


@contextmanager
def shared_connections(*, urgent: bool = False) -> Iterator[None]:
    """Use the process's shared PostgreSQL sessions during the block.

    The block must leave no session state behind, such as SET or LISTEN. A connection that this
    thread already had stays its own, as do those to other kinds of database. Connections from
    Django's pool go back to that pool.

    Args:
        urgent: open a further session at once if none is idle, instead of briefly waiting for one.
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
    loans: list[tuple[Any, _Loan]] = []
    for connection in borrowers:
        if getattr(connection, _LOAN, None) is None and not connection.in_atomic_block:
            if connection.vendor == "postgresql":
                patches.hook_backend_methods(type(connection), _HOOKS, attribute=_LOAN)
            loans.append((connection, loan := _Loan(urgent)))
            setattr(connection, _LOAN, loan)
    try:
        yield
    finally:
        for connection, loan in loans:
            setattr(connection, _LOAN, None)
            _return_session(connection, loan)
        for lender in list(_lenders.values()):
            lender.close(idle_s=SURPLUS_IDLE_S, keep=SESSIONS)
            lender.close(idle_s=IDLE_S)


def close_idle(using: str | None = None) -> None:
    """Close the shared sessions that are not in use, for one database alias or for all."""
    runtime.check_fork()
    for (alias, *_), lender in list(_lenders.items()):
        if using in (None, alias):
            lender.close()


def _connect(connect: Callable[[Any], None], connection: Any, loan: _Loan) -> None:
    if is_pooled(connection):
        connect(connection)
        return
    lender = _lender_of(connection)
    if loan.raw is not None:
        lender.close()  # the block has lost a session; see `_return_session`
    elif loan.lender is None and not loan.is_urgent:
        now = clock.monotonic()
        left_s = getattr(connection.Database, "until", math.inf) - now  # set by `connect_by`
        lender.admit(loan, now + min(WAIT_S, left_s / 4))
    loan.lender = lender
    if (session := lender.take()) is None:
        connect(connection)
        connection.close_at, loan.opened_at = None, clock.monotonic()
    else:
        patches.attach_session(connection, session.raw, session.state)
        fork_resets.note_connection(connection=connection)
        loan.opened_at = session.opened_at
    loan.raw = connection.connection


def _lender_of(connection: Any) -> _Lender:
    # A test runner changes the settings of an alias.
    target = (str(connection.settings_dict[name]) for name in ("NAME", "HOST", "PORT", "USER"))
    key = (connection.alias, *target)
    return _lenders.get(key) or _lenders.setdefault(key, _Lender())


def _return_session(connection: Any, loan: _Loan) -> None:
    raw, session = connection.connection, None
    with suppress(django.db.Error):  # the session is gone then
        if (pipeline := vars(connection).get("concord_pipeline")) is not None:
            pipeline.drain()
        is_open = connection.vendor == "postgresql" and raw is not None and not raw.closed
        if is_open and connection.errors_occurred:
            close_if_standby(connection)
        if loan.lender is not None and loan.raw is not None and loan.raw.closed:
            # After a failover the idle sessions look open too, and each would cost a timeout.
            loan.lender.close()
        if raw is not None and raw is loan.raw and _is_reusable(connection, raw):
            state = patches.detach_session(connection)
            session = _IdleSession(raw, state, loan.opened_at, clock.monotonic())
        elif raw is not None and (
            loan.lender or connection.errors_occurred or is_pooled(connection)
        ):
            connection.close()
    if loan.lender is not None:
        loan.lender.end_loan(loan, session)


def _is_reusable(connection: Any, raw: Any) -> bool:
    return (
        not (raw.closed or connection.errors_occurred or connection.in_atomic_block)
        and raw.pgconn.transaction_status == TransactionStatus.IDLE
        and raw.autocommit == connection.settings_dict["AUTOCOMMIT"]
    )


def _reset_after_fork() -> None:
    for lender in _lenders.values():
        while lender.idle:
            fork_resets.close_socket(lender.idle.pop().raw)
    _lenders.clear()


def _close_before_test_database_is_dropped(*, connection: Any, **_: Any) -> None:
    if connection.alias == NO_DB_ALIAS:
        close_idle()


_HOOKS = {"connect": _connect}
atexit.register(close_idle)
runtime.register(after_fork=_reset_after_fork, before_patch=close_idle, after_patch=_lenders.clear)
connection_created.connect(_close_before_test_database_is_dropped, dispatch_uid=__name__)
