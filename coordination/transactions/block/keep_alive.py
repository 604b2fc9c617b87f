"""Keep a busy block's other sessions from reaching `idle_in_transaction_session_timeout`.

Only the block's own thread sends these statements, and only while it uses a database. An idle or
frozen block therefore still times out.
"""

import math
from collections.abc import Sequence
from functools import partial

import django.db

from coordination.connections.django_db import atomic_blocks
from coordination.connections.django_db.deadlines import statement_deadline
from coordination.connections.django_db.errors import DatabaseUnavailable
from coordination.runtime import clock, deadlines
from coordination.transactions.block.databases import BlockDatabase

CHECK_EVERY_S = 0.05
FIRST_PING_S = 0.1
"""How long a session may be silent after the project's statement, which may change its timeout."""
PINGS_PER_TIMEOUT = 20
TIME_LEFT_MIN_S = 0.3
"""No ping begins later than this before a deadline, at which its session would be closed."""

# SHOW takes no snapshot, so the project can still choose an isolation level.
_PING = "SHOW idle_in_transaction_session_timeout"
_UNITS_S = {"": 0.001, "ms": 0.001, "s": 1, "min": 60, "h": 3600, "d": 86400}


class KeepAlive:
    """The pings of one block."""

    def __init__(self, joined: Sequence[BlockDatabase], *, due: float) -> None:
        self._block_due = due
        self._joined = joined
        self._check_at = 0.0
        self._pinged_at: dict[BlockDatabase, float] = {}
        self._pause_s: dict[BlockDatabase, float] = {}
        self._failure: DatabaseUnavailable | None = None

    @property
    def is_pinging(self) -> bool:
        """Return whether the current request is a ping."""
        return self._check_at == math.inf

    def ping_others(self, busy: BlockDatabase, until: float = math.inf) -> None:
        """Ping the sessions that are due, by the monotonic time `until` and the block's deadline.

        This may run during a COMMIT, so it saves its error.
        """
        now = clock.monotonic()
        if now < self._check_at:
            return
        until = deadlines.cap(min(until, self._block_due))
        try:
            self._check_at = math.inf  # a ping is a request too
            for member in self._joined:
                is_due = member is not busy and member.has_joined and now >= self._due(member)
                if is_due and until - clock.monotonic() > TIME_LEFT_MIN_S:
                    deadlines.run(partial(self._ping, member), until=until)
        finally:
            self._check_at = now + CHECK_EVERY_S

    def raise_failure(self) -> None:
        """Raise the error of a failed ping, once."""
        if (failure := self._failure) is not None:
            self._failure = None
            raise failure

    def _due(self, member: BlockDatabase) -> float:
        pinged_at = self._pinged_at.get(member, -math.inf)
        if pinged_at < member.statement_started:
            return member.statement_started + FIRST_PING_S
        return pinged_at + self._pause_s[member]

    def _ping(self, member: BlockDatabase) -> None:
        try:
            member.inspector.poll()
            if not atomic_blocks.is_idle_in_transaction(member.connection):
                return
            with statement_deadline(member.alias):
                (timeout,) = atomic_blocks.run_unobserved(member.connection, _PING)
        except django.db.Error as error:
            self._failure = DatabaseUnavailable(
                f"This atomic block cannot commit, because it has lost its transaction in database "
                f"{member.alias!r}: {error}",
                store=member.alias,
                reason=str(error),
            )
            self._failure.__cause__ = error.__cause__
        else:
            self._pause_s[member] = _pause_s(timeout)
            self._pinged_at[member] = clock.monotonic()


def _pause_s(timeout: str) -> float:
    unit = timeout.lstrip("0123456789")
    timeout_s = int(timeout.removesuffix(unit)) * _UNITS_S[unit]
    return timeout_s / PINGS_PER_TIMEOUT if timeout_s else math.inf
