"""Finds the due work of all loops of a process with one statement, and wakes those loops.

NOTIFY cannot announce this work: a process that was killed sends nothing, a prepared transaction
may not notify, and LISTEN does not work behind a transaction pooler.
"""

import math

from coordination.connections.django_db import replicas
from coordination.connections.postgresql.pool import DEADLINE_MS, PostgreSQLPool
from coordination.connections.shared_connections import close_idle
from coordination.exceptions import CoordinationError
from coordination.runtime import clock
from coordination.runtime.wakeup import Wakeup

INTERVAL_S = 0.5
PAUSE_MIN_S = 0.1
"""The shortest pause before a due time. Under load, some row is always about to be due."""
LATE_S = 0.5
"""How late a poll may be before the loops stop relying on the poller."""


class PolledWakeup(Wakeup):
    """A wakeup that is notified according to one column of its poller's statement."""

    def __init__(self, poller: "DuePoller", sql: str, table: str | None, every_s: float) -> None:
        super().__init__()
        self.poller, self.every_s = poller, every_s
        self.poll_at = -math.inf
        self._sql, self._missing_table = sql, table

    def column(self) -> str:
        """Return the SQL expression to poll."""
        return f"to_regclass('{self._missing_table}')" if self._missing_table else self._sql

    def update(self, value: str | None, now: float) -> float:
        """Notify the loop if it has work. Return the seconds until its next known due time."""
        if self._missing_table is None:
            due_s = self._notify_if_due(value)
        elif value is None:
            due_s = math.inf
        else:
            due_s, self._missing_table = 0.0, None
        self.poll_at = now + min(self.every_s, due_s)
        return due_s

    def _notify_if_due(self, value: str | None) -> float:
        due_s = math.inf if value is None else float(value)
        if due_s > 0:
            return due_s
        self.notify()
        return math.inf


class _ChangeWakeup(PolledWakeup):
    _last: object = ...

    def _notify_if_due(self, value: str | None) -> float:
        if value != self._last:
            self._last = value
            self.notify()
        return math.inf


class DuePoller:
    """Polls one PostgreSQL database, on its own connection, for the loops of this process."""

    def __init__(self, using: str, interval_s: float = INTERVAL_S) -> None:
        """Set the poller up without connecting. `polling_loop.run_poller` runs it."""
        self.using, self.interval_s = using, interval_s
        self.wakeup = Wakeup()
        """Notify it to poll at once."""
        self.pause_s = interval_s
        """The seconds from the last poll to the next."""
        self._pool = PostgreSQLPool(using, store=using)
        self._wakeups: list[PolledWakeup] = []
        self._late_at = -math.inf
        self._writable_at = clock.monotonic()

    @property
    def is_late(self) -> bool:
        """Whether the last poll failed, or the next one should have finished by now."""
        return clock.monotonic() > self._late_at

    def when_due(self, sql: str, *, if_table: str | None = None, every_s: float = 0.0) -> Wakeup:
        """Return a wakeup that each poll notifies if the timestamp that `sql` selects has passed.

        Args:
            if_table: nothing is due until the database has this table.
            every_s: run `sql` only this often, instead of in every poll.
        """
        seconds = f"extract(epoch FROM ({sql})) - extract(epoch FROM clock_timestamp())"
        self._wakeups.append(wakeup := PolledWakeup(self, seconds, if_table, every_s))
        return wakeup

    def when_changed(
        self, sql: str, *, if_table: str | None = None, every_s: float = 0.0
    ) -> Wakeup:
        """Like `when_due`, but notify at the first poll and whenever the selected value changes."""
        self._wakeups.append(wakeup := _ChangeWakeup(self, f"({sql})", if_table, every_s))
        return wakeup

    def step(self) -> int:
        """Poll once, and return 0. Raises StoreUnavailable or OutcomeUnknown."""
        next_poll_at = clock.monotonic() + self.interval_s
        polled = [each for each in self._wakeups if each.poll_at <= next_poll_at]
        columns = ["current_setting('transaction_read_only')", *(each.column() for each in polled)]
        try:
            (row,) = self._pool.run(f"SELECT {', '.join(columns)}", (), deadline_ms=DEADLINE_MS)
        except CoordinationError:
            self._late_at = -math.inf
            close_idle(self.using)  # they may lead to the same silent server
            raise
        now = clock.monotonic()
        due_in = [each.update(value, now) for each, value in zip(polled, row[1:], strict=True)]
        self.pause_s = min(self.interval_s, max(PAUSE_MIN_S, min(due_in, default=math.inf)))
        self._late_at = now + self.pause_s + LATE_S
        if row[0] == "off":
            self._writable_at = now
        elif now - self._writable_at >= replicas.RECHECK_S:
            # A read never fails on a standby, but the address may lead to a new primary by now.
            self._pool.drop()
            self._pool, self._writable_at = PostgreSQLPool(self.using, store=self.using), now
        return 0

    def close(self) -> None:
        """Close the connection, and wake all loops."""
        self._pool.drop()
        for each in self._wakeups:
            each.notify()
