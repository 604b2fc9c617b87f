"""A connection pool that grows reluctantly, has a size limit, and shrinks on a timer.

PostgreSQL allows 100 connections by default, and a new one costs as much as twenty calls. A caller
therefore waits for a connection that is in use. The pool grows only if the borrowers seem to be
blocked, or if callers keep waiting and the server has connections to spare.
"""

import math
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass

from coordination import runtime
from coordination.connections.idle_pool import PooledConnection, close_all
from coordination.runtime import clock
from coordination.runtime.wakeup import Wakeup

STUCK_S = 0.25
URGENT_STUCK_S = 0.1
"""After how long an ordinary and an urgent caller assume that a borrower is blocked."""
WAIT_S = 2.0
URGENT_WAIT_S = 0.25
"""The longest that such callers wait while the pool could grow."""
WAIT_SHARE = 0.25
"""The same limit as a fraction of the caller's time."""
NEARLY_FULL_FACTOR = 2
"""On a nearly full server, all borrowers must be blocked for this many times that limit."""
BACKLOG_S = 1.0
TOLERATED_WAITERS = 0.5
"""The pool grows once callers have waited `BACKLOG_S` longer than this many would on average."""
SPARE_CHECK_S = 1.0
"""How long the pool remembers whether the server has connections to spare."""
RECHECK_S = 0.1
"""How often a waiting caller looks for changes that no release announces."""
URGENT_RESERVE = 2
"""How many of a pool's connections only urgent callers may use."""
REFUSED_S = 1.0
"""How long the pool does not grow after it has failed to connect."""
SHRINK_EVERY_S = 5.0
BUSY_SHARE = 0.25
"""The pool keeps as many connections as would have been busy for this fraction of the time."""
LOST_AFTER_S = 5.0
"""How long after its end a loan is given up. A signal handler can keep it from being released."""


class PoolExhausted(Exception):
    """No connection became free in time."""


@dataclass(slots=True, eq=False)
class Loan[ConnectionT: PooledConnection]:
    """One use of a connection. Release it in a `finally` whose `try` includes `acquire`."""

    is_urgent: bool = False
    ends_at: float = math.inf
    """The latest time at which the borrower releases it. All times are monotonic seconds."""
    connection: ConnectionT | None = None
    busy_since: float = math.inf
    """When the borrower got its connection. Infinite while it is connecting."""
    requested_at: float = math.inf
    wait_s: float = math.inf
    """How long this caller waits for the connections of others."""
    is_retired: bool = False
    """Whether its connection closes on release."""


class BoundedPool[ConnectionT: PooledConnection]:
    """Lends connections in the order of the requests, urgent ones first. Thread-safe."""

    def __init__(self, *, size_max: float, idle_s: float, has_spare: Callable[[], bool]) -> None:
        """Create an empty pool, whose last connection closes after `idle_s` without use.

        The timer's thread calls `has_spare` to ask the server whether it has connections to spare.
        """
        self._size_max = size_max
        self._idle_s = idle_s
        # Reentrant, because a finalizer or a signal handler may release a loan.
        self._mutex = runtime.reentrant_mutex()
        self._idle: deque[ConnectionT] = deque()
        self._loans: set[Loan[ConnectionT]] = set()
        self._waiting: dict[Loan[ConnectionT], Wakeup] = {}
        self._has_spare = has_spare
        self._server_has_spare = False
        self._spare_checked_at = -math.inf
        self._backlog_s = 0.0
        self._busy_s = 0.0
        self._needed = 1
        """How many connections the load needs. Others only bypass blocked borrowers."""
        self._served_at = self._used_at = clock.monotonic()
        self._refused_until = -math.inf
        self._nearly_full_until = -math.inf
        self._timer_wakeup = Wakeup()
        self._timer = runtime.BackgroundThread(
            "concord-pool", self._run_timer, has_work=self._has_work, is_optional=True
        )
        runtime.register(pause=self._timer_wakeup.notify)

    @property
    def size(self) -> int:
        """The number of open connections, idle or lent."""
        return len(self._idle) + sum(loan.connection is not None for loan in list(self._loans))

    @property
    def is_server_nearly_full(self) -> bool:
        """Whether the project's own threads may need the server's remaining connections."""
        return clock.monotonic() < self._nearly_full_until

    def acquire(
        self, loan: Loan[ConnectionT], connect: Callable[[], ConnectionT], until: float
    ) -> ConnectionT:
        """Give `loan` a connection by `until`, and return it.

        If `connect` fails while other connections are open, wait for one of those.

        Raises PoolExhausted, or the error of `connect`.
        """
        if not (self._idle or loan.is_urgent):
            self._await_reclaim(min(STUCK_S, (until - clock.monotonic()) * WAIT_SHARE))
        refusal = None
        while self._wait_for_turn(loan, until):
            try:
                connection = loan.connection = self._usable_connection(loan) or connect()
            except Exception as error:
                with self._mutex:  # A connection that is changing hands is neither idle nor lent.
                    has_others = self.size > 0
                if not has_others or clock.monotonic() >= until:
                    raise
                refusal = error
                self._refused_until = clock.monotonic() + REFUSED_S
                self.release(loan, reuse=False)
            else:
                loan.busy_since = clock.monotonic()
                return connection
        raise refusal or PoolExhausted(f"all {len(self._loans)} connections are in use")

    def acquire_idle(self, loan: Loan[ConnectionT]) -> ConnectionT | None:
        """Give `loan` an idle connection if there is one. Other callers will not wait for it."""
        with self._mutex:
            if not (self._idle and self._grant(loan, clock.monotonic())):
                return None
            loan.busy_since = -math.inf
        return self._usable_connection(loan)

    def release(self, loan: Loan[ConnectionT], *, reuse: bool) -> None:
        """End a loan or its wait. Without `reuse`, close its connection. Idempotent."""
        with self._mutex:
            now = self._used_at = clock.monotonic()
            connection = loan.connection
            loan.connection = None
            self._waiting.pop(loan, None)
            if loan in self._loans:
                self._loans.discard(loan)
                self._busy_s += now - loan.busy_since if math.isfinite(loan.busy_since) else 0.0
                if reuse and connection is not None and not loan.is_retired:
                    self._idle.append(connection)
                    connection = None
            if connection is not None:
                connection.close()
            if self._waiting:
                self._serve(now)
            if self._loans or len(self._idle) > 1:
                self._close_surplus(now)
        if not self._timer.is_running and self.size:
            self._timer.start()

    def drop(self) -> None:
        """Close the idle connections now, and the others when they are released."""
        with self._mutex:
            for loan in list(self._loans):
                loan.is_retired = True
            close_all(self._idle)
        self._timer_wakeup.notify()

    def close_one(self) -> bool:
        """Close an idle connection, and return whether there was one."""
        with self._mutex:
            if not self._idle:
                return False
            self._idle.popleft().close()
            return True

    def disown(self) -> list[ConnectionT]:
        """Empty the pool in a forked child, and return the parent's idle connections unclosed."""
        inherited = list(self._idle)
        self._mutex = runtime.reentrant_mutex()
        self._idle.clear()
        self._loans.clear()
        return inherited

    def _reclaim(self) -> None:
        """Release the loans that no caller will release. A subclass may have such loans."""

    def _await_reclaim(self, age_max_s: float) -> None:
        """Wait until one such loan can be released, or has lasted for `age_max_s`."""

    def _usable_connection(self, loan: Loan[ConnectionT]) -> ConnectionT | None:
        while loan.connection is not None and not loan.connection.usable():
            loan.connection.close()
            with self._mutex:
                loan.connection = self._idle.pop() if self._idle else None
        return loan.connection

    def _wait_for_turn(self, loan: Loan[ConnectionT], until: float) -> bool:
        """Wait for an idle connection, or for permission to open one. Return False at `until`."""
        with self._mutex:
            now = clock.monotonic()
            if not self._waiting and self._grant(loan, now):
                return True
            wait_s = URGENT_WAIT_S if loan.is_urgent else WAIT_S
            loan.requested_at = now
            loan.wait_s = min(wait_s, (until - now) * WAIT_SHARE)
            self._update_backlog(now)
            wakeup = self._waiting[loan] = Wakeup()
        while loan not in self._loans:
            self._reclaim()
            with self._mutex:
                now = clock.monotonic()
                if now >= until:
                    return False
                self._serve(now)
                grow_in_s = self._grow_at(loan) - now
            wakeup.wait(min(until - now, RECHECK_S, grow_in_s if grow_in_s > 0 else math.inf))
        return True

    def _serve(self, now: float) -> None:
        """Grant each waiting loan that can be granted."""
        self._update_backlog(now)
        self._loans -= {loan for loan in list(self._loans) if now > loan.ends_at + LOST_AFTER_S}
        for loan, wakeup in sorted(self._waiting.items(), key=lambda item: not item[0].is_urgent):
            if loan in self._loans or self._grant(loan, now):
                wakeup.notify()
                self._waiting.pop(loan, None)

    def _update_backlog(self, now: float) -> None:
        # Callers that wait for a connection to open do not show that another is needed.
        is_connecting = any(loan.connection is None for loan in list(self._loans))
        waiters = 0 if is_connecting else len(self._waiting)
        backlog_s = self._backlog_s + (waiters - TOLERATED_WAITERS) * (now - self._served_at)
        self._backlog_s = min(max(0.0, backlog_s), 2 * BACKLOG_S)
        self._served_at = now

    def _grant(self, loan: Loan[ConnectionT], now: float) -> bool:
        if self._loans and len(self._loans) >= self._loans_max(loan, now):
            return False
        if self._idle:
            loan.connection = self._idle.pop()  # the newest, whose caches are warm
        elif self._should_grow(loan, now):
            if now < self._grow_at(loan):  # because of the backlog
                self._needed = len(self._loans) + 1
            self._backlog_s = 0.0
        else:
            return False
        loan.busy_since = math.inf if loan.connection is None else now
        loan.is_retired = False
        self._loans.add(loan)
        return True

    def _loans_max(self, loan: Loan[ConnectionT], now: float) -> float:
        size_max = self._size_max if loan.is_urgent else self._size_max - URGENT_RESERVE
        if now < self._refused_until:
            return min(size_max, len(self._loans) + len(self._idle))
        return size_max

    def _should_grow(self, loan: Loan[ConnectionT], now: float) -> bool:
        if now >= self._grow_at(loan):
            return True
        if not self._waiting or self._backlog_s < BACKLOG_S:
            return False
        if now >= self._spare_checked_at + SPARE_CHECK_S:
            self._timer_wakeup.notify()
            return False
        return self._server_has_spare

    def _grow_at(self, loan: Loan[ConnectionT]) -> float:
        """Return when `loan` stops waiting for the current borrowers."""
        newest = max((other.busy_since for other in list(self._loans)), default=-math.inf)
        wait_ends_at = loan.requested_at + loan.wait_s
        if self.is_server_nearly_full and self._loans:
            # A short stall of the server would otherwise make all pools grow at once.
            if loan.is_urgent:
                return wait_ends_at
            return max(wait_ends_at, newest + NEARLY_FULL_FACTOR * loan.wait_s)
        if newest == math.inf and not loan.is_urgent:
            wait_ends_at += loan.wait_s  # the connection that is opening may serve all callers
        return min(wait_ends_at, newest + (URGENT_STUCK_S if loan.is_urgent else STUCK_S))

    def _has_work(self) -> bool:
        return self.size > 0

    def _run_timer(self) -> None:
        shrink_at = clock.monotonic() + SHRINK_EVERY_S
        while True:
            self._timer_wakeup.wait(shrink_at - clock.monotonic())
            if not runtime.pausing():
                self._reclaim()
                if self._waiting and self._backlog_s >= BACKLOG_S:
                    self._check_spare()
                if clock.monotonic() >= shrink_at:
                    self._shrink()
                    shrink_at = clock.monotonic() + SHRINK_EVERY_S
            with self._mutex:
                if runtime.pausing() or not self.size:
                    return

    def _check_spare(self) -> bool:
        if clock.monotonic() >= self._spare_checked_at + SPARE_CHECK_S:
            self._server_has_spare = self._has_spare()
            self._spare_checked_at = clock.monotonic()
        return self._server_has_spare

    def _shrink(self) -> None:
        needed = max(1, math.ceil(self._busy_s / SHRINK_EVERY_S / BUSY_SHARE))
        self._busy_s = 0.0
        if needed > 1 and self.size and not self._check_spare():
            needed = 1
        with self._mutex:
            now = clock.monotonic()
            self._needed = needed
            if now - self._used_at >= self._idle_s:
                close_all(self._idle)
            self._close_surplus(now)
            for loan in self._running(now)[needed:]:
                loan.is_retired = True

    def _close_surplus(self, now: float) -> None:
        needed = 1 if self.is_server_nearly_full else self._needed
        running = len(self._running(now))
        while self._idle and len(self._idle) + running > needed:
            self._idle.popleft().close()

    def _running(self, now: float) -> list[Loan[ConnectionT]]:
        """Return the loans that have a connection and do not seem to be blocked."""
        return [loan for loan in list(self._loans) if now - STUCK_S < loan.busy_since < math.inf]
