"""Reads what all loops of a process wait for with one statement, so that they can sleep.

NOTIFY cannot announce their work: a process that was killed sends nothing, a prepared transaction
may not notify, and LISTEN does not work behind a transaction pooler.
"""

import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple

from coordination import runtime
from coordination.connections.postgresql.pool import DEADLINE_MS, PostgreSQLPool
from coordination.connections.read_only_sessions import must_replace
from coordination.connections.shared_connections import close_idle
from coordination.exceptions import CoordinationError
from coordination.runtime import clock
from coordination.runtime.wakeup import Wakeup

INTERVAL_S = 0.5
PAUSE_MIN_S = 0.1
"""The shortest pause before a due time. Under load, some row is always about to be due."""
LATE_INTERVALS = 1.5
"""By how many of its usual intervals a poll may be late before the loops stop relying on it."""
SLACK_SHARE = 0.25
"""How much later than usual a poll is due after `poll_with`, whose caller will come back."""

OnValue = Callable[[Any], float | None]
"""Receives a polled value. It may return the seconds after which it needs the next one."""


class Writes(NamedTuple):
    """WITH queries that run as part of a poll, and their named parameters."""

    sql: str
    params: Mapping[str, Any]


_NO_WRITES = Writes("written AS (SELECT)", {})


@dataclass(slots=True)
class _Watch:
    """One column of the poller's statement."""

    sql: str
    on_value: OnValue
    missing_table: str | None
    every_s: float
    poll_at: float = -math.inf

    def column(self) -> str:
        return f"to_regclass('{self.missing_table}')" if self.missing_table else f"({self.sql})"

    def update(self, value: Any, now: float) -> float:
        """Pass a polled value on, and return the seconds until the next known due time."""
        if self.missing_table is None:
            due_s = self.on_value(value) or math.inf
        elif value is None:
            due_s = math.inf
        else:
            due_s = 0.0
            self.missing_table = None
        self.poll_at = now + min(self.every_s, due_s)
        return due_s


class PolledWakeup(Wakeup):
    """A wakeup that a poller notifies when work is due."""

    def __init__(self, poller: Poller, every_s: float) -> None:
        super().__init__()
        self.poller = poller
        self.every_s = every_s

    def notify_if_due(self, due_s: float | None) -> float | None:
        """Notify the loop if `due_s` is not in the future, and otherwise return it."""
        if due_s is None or due_s > 0:
            return due_s
        self.notify()
        return None


class Poller:
    """Polls one PostgreSQL database for the loops of this process. Thread-safe."""

    def __init__(
        self,
        using: str,
        interval_s: float = INTERVAL_S,
        *,
        writes: Callable[[], Writes] | None = None,
    ) -> None:
        """Set the poller up without connecting. `polling_loop.run_poller` runs it.

        Args:
            writes: returns the writes that each poll makes.
        """
        self.using = using
        self.interval_s = interval_s
        """The longest pause between two polls. It may be changed at any time."""
        self._late_s = interval_s * LATE_INTERVALS
        self._writes = writes
        self._pool = PostgreSQLPool(using, store=using)
        self._mutex = runtime.mutex()
        self._watches: list[_Watch] = []
        self._wakeups: list[Wakeup] = []
        self._due_at = -math.inf
        self._writable_at = clock.monotonic()

    @property
    def is_late(self) -> bool:
        """Whether a poll has failed or hangs. The loops then step as if there were no poller."""
        return self.due_in() < -self._late_s

    def due_in(self) -> float:
        """Return the seconds until the next poll."""
        return self._due_at - clock.monotonic()

    def watch(self, sql: str, on_value: OnValue) -> None:
        """Pass the value of the SQL expression `sql` to `on_value` after each poll."""
        self._watches.append(_Watch(sql, on_value, missing_table=None, every_s=0.0))

    def when_due(self, sql: str, *, if_table: str | None = None, every_s: float = 0.0) -> Wakeup:
        """Return a wakeup that each poll notifies if the timestamp that `sql` selects has passed.

        Args:
            if_table: nothing is due until the database has this table.
            every_s: run `sql` only this often, instead of in every poll.
        """
        seconds = f"date_part('epoch', ({sql})) - date_part('epoch', clock_timestamp())"
        wakeup = PolledWakeup(self, every_s)
        self._wakeups.append(wakeup)
        self._watches.append(_Watch(seconds, wakeup.notify_if_due, if_table, every_s))
        return wakeup

    def step(self) -> int:
        """Poll if that is due, and return 0. Raises StoreUnavailable or OutcomeUnknown."""
        with self._mutex:
            if self.due_in() <= 0:
                self._poll(_NO_WRITES)
        return 0

    def poll_with(self, writes: Writes) -> bool:
        """Poll now, and make `writes` in the same statement.

        Return whether their query named `written` had a row. Raises like `step`.
        """
        with self._mutex:
            was_written = self._poll(writes)
            self._due_at += self.interval_s * SLACK_SHARE
        return was_written

    def close(self) -> None:
        """Close the connection, and wake all loops."""
        self._pool.drop()
        for wakeup in self._wakeups:
            wakeup.notify()

    def _poll(self, extra: Writes) -> bool:
        next_poll_at = clock.monotonic() + self.interval_s
        polled = [watch for watch in self._watches if watch.poll_at <= next_poll_at]
        writes = [extra] if self._writes is None else [self._writes(), extra]
        try:
            (row,) = self._pool.rows(*_statement(writes, polled), deadline_ms=DEADLINE_MS)
        except CoordinationError:
            self._due_at = -math.inf
            close_idle(self.using)  # they may lead to the same silent server
            raise
        is_read_only, was_written, *values = row
        now = clock.monotonic()
        due_in = [watch.update(value, now) for watch, value in zip(polled, values, strict=True)]
        due_s = max(PAUSE_MIN_S, min(due_in, default=math.inf))
        self._due_at = now + min(self.interval_s, due_s)
        if not is_read_only:
            self._writable_at = now
        elif must_replace(kept_s=now - self._writable_at):
            self._pool.leave_standby()
            self._writable_at = now
        return bool(was_written)


def _statement(writes: list[Writes], watches: list[_Watch]) -> tuple[str, dict[str, Any]]:
    params = {name: value for write in writes for name, value in write.params.items()}
    queries = ", ".join(write.sql for write in writes)
    columns = [
        "current_setting('transaction_read_only')::bool",
        "EXISTS (SELECT FROM written)",
        *(watch.column() for watch in watches),
    ]
    return f"WITH {queries} SELECT {', '.join(columns)}", params
