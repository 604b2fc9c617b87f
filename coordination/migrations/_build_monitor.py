"""Reports what a concurrent index build waits for, and cancels a wait that may never end.

The build waits for every older snapshot. A second `migrate` that waits for the deployment's advisory
lock has one. If that lock has a connection of its own, PostgreSQL cannot see the deadlock.
"""

import logging
import threading
from contextlib import closing

from django.db import Error, connections
from django.db.backends.base.base import BaseDatabaseWrapper

from coordination import runtime
from coordination.migrations._lock_attempts import REPORT_EVERY_S, describe_sessions
from coordination.runtime import clock

logger = logging.getLogger(__name__)

FIRST_REPORT_S = 3.0
POLL_S = 0.2
"""Well below the default `deadlock_timeout`, after which PostgreSQL would fail either `migrate`."""

_ADVISORY_BLOCKERS = """
SELECT DISTINCT pid FROM pg_locks JOIN pg_stat_activity USING (pid)
WHERE locktype = 'advisory' AND datname = current_database() AND CASE
    WHEN NOT granted AND %(builder)s = ANY(pg_blocking_pids(pid)) THEN true
    WHEN pid <> ALL(pg_blocking_pids(%(builder)s)) THEN false
    WHEN NOT granted THEN waitstart < now() - make_interval(secs => %(after_s)s)
    -- The lock's own connection can keep a snapshot too.
    ELSE mode = 'ExclusiveLock' AND state = 'idle in transaction' AND backend_xid IS NULL
        AND state_change < now() - make_interval(secs => %(after_s)s)
END"""


def advisory_blockers(
    connection: BaseDatabaseWrapper, builder: int, *, after_s: float
) -> list[int]:
    """Return the sessions that seem to wait for the `migrate` whose session has the pid `builder`.

    They wait for its advisory lock, or block it and have spent `after_s` at another such lock.
    """
    with connection.cursor() as cursor:
        cursor.execute(_ADVISORY_BLOCKERS, {"builder": builder, "after_s": after_s})
        return [pid for (pid,) in cursor.fetchall()]


class BuildMonitor:
    """Watches the statements of a `with` block from a second connection."""

    def __init__(self, connection: BaseDatabaseWrapper, index: str, *, after_s: float) -> None:
        with connection.cursor() as cursor:
            cursor.execute("SELECT pg_backend_pid()")
            (self._pid,) = cursor.fetchone()
        self._builder = connection
        self._index = index
        self._after_s = after_s
        self._finished = threading.Event()
        self._cancelling = runtime.mutex()
        self.blockers = advisory_blockers(connection, self._pid, after_s=after_s)
        """The sessions because of which the build must not start, or was cancelled."""

    def __enter__(self) -> None:
        threading.Thread(target=self._run, name="concord-index-monitor", daemon=True).start()

    def __exit__(self, *exc_info: object) -> None:
        with self._cancelling:  # A late cancellation would hit the next statement.
            self._finished.set()

    def _run(self) -> None:
        report_at = clock.monotonic() + FIRST_REPORT_S
        with closing(connections[self._builder.alias]) as connection:
            while not self._finished.wait(POLL_S):
                try:
                    self._cancel_if_stuck(connection)
                    status = self._describe(connection)
                except Error as error:
                    connection.close()
                    status = (
                        f"not finished, and a second connection could not find out why: {error}"
                    )
                if clock.monotonic() >= report_at:
                    logger.warning("Index %s is %s.", self._index, status)
                    report_at = clock.monotonic() + REPORT_EVERY_S

    def _cancel_if_stuck(self, connection: BaseDatabaseWrapper) -> None:
        blockers = advisory_blockers(connection, self._pid, after_s=self._after_s)
        with self._cancelling, connection.wrap_database_errors:
            if blockers and not self._finished.is_set():
                self.blockers = blockers
                self._builder.connection.cancel()

    def _describe(self, connection: BaseDatabaseWrapper) -> str:
        with connection.cursor() as cursor:
            cursor.execute("SELECT pg_blocking_pids(%s)", [self._pid])
            (pids,) = cursor.fetchone()
        if not pids:
            return "still being built"
        return f"waiting for {describe_sessions(connection, pids)}; writes are not blocked"
