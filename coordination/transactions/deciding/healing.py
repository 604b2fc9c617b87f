"""Looks for abandoned commits in a database while a thread of this process waits there.

A check has a short-lived thread and connections of its own, so it never delays the waiting
statement. All waiters of one database share it.
"""

import logging
import math
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial

from django.core.exceptions import ImproperlyConfigured
from django.db import connections

from coordination import runtime
from coordination.runtime import clock
from coordination.transactions.deciding import coordinated, records, recovery
from coordination.transactions.deciding.recovery import Progress
from coordination.transactions.deciding.sessions import Obstacle, Sessions

logger = logging.getLogger(__name__)

MIN_AGE_S = 0.1
POOLER_QUEUE_S = 1.0
"""How long a pooler may hold back a check's first request before its pool counts as full."""

# A prepared transaction's locks have no pid. Of the sessions that want one of its rows, all but
# the first wait for that first one. Only the login role sees the text of its sessions' queries.
_WAITERS = """
SET LOCAL ROLE NONE;
WITH locks AS MATERIALIZED (SELECT * FROM pg_locks), direct AS (
    SELECT w.pid FROM pg_prepared_xacts x
    JOIN locks own ON own.transactionid = x.transaction AND own.pid IS NULL
    JOIN locks h ON h.virtualtransaction = own.virtualtransaction AND h.pid IS NULL
    JOIN locks w ON NOT w.granted AND w.locktype = h.locktype
        AND (w.database, w.relation, w.transactionid, w.classid, w.objid) IS NOT DISTINCT FROM
            (h.database, h.relation, h.transactionid, h.classid, h.objid)
    WHERE x.gid = '{name}' AND 0 = ANY(pg_blocking_pids(w.pid))
)
SELECT pid, query FROM pg_stat_activity WHERE pid IN (
    SELECT pid FROM direct UNION SELECT pid FROM locks WHERE CASE
        WHEN NOT granted AND locktype = 'tuple'
        THEN pg_blocking_pids(pid) && ARRAY(SELECT pid FROM direct) END)"""


@dataclass(frozen=True, slots=True, kw_only=True)
class StuckCommit:
    """A commit that is past its time limit, and that cannot be finished now."""

    gid: str
    obstacle: Obstacle
    waiters: dict[int, str]
    """The queries of the sessions that wait for its locks, by their process ids."""


@dataclass(slots=True, eq=False)
class HealingCheck:
    """One check of one database. Waiters read it while it runs."""

    sessions: Sessions
    started_at: float = field(default_factory=clock.monotonic)
    is_done: bool = False
    progress: dict[str, Progress] = field(default_factory=dict)
    """What became of each prepared branch, by its name."""
    stuck: dict[str, StuckCommit] = field(default_factory=dict)

    def lacks_connection(self, *, is_behind_pooler: bool) -> bool:
        """Return whether a server, or a pooler, has had no connection left for this check."""
        is_queued = clock.monotonic() - self.sessions.waiting_since > POOLER_QUEUE_S
        return self.sessions.was_refused or (is_behind_pooler and is_queued)

    def run(self, using: str) -> None:
        """Finish the abandoned commits with a branch in this database."""
        with self.sessions, suppress(Obstacle):
            for branch in records.prepared(self.sessions, using):
                if branch.age_s >= MIN_AGE_S:
                    self._resolve(branch)

    def _resolve(self, branch: records.Prepared) -> None:
        name = branch.name
        progress = self.progress[str(name)] = recovery.resolve(self.sessions, branch)
        is_overdue = branch.age_s + clock.monotonic() - self.started_at >= name.limit_ms / 1000
        if is_overdue and progress.obstacle is not None and not progress.is_finished(name.seq):
            (rows,) = self.sessions.query(branch.using, _WAITERS.format(name=name))
            waiters = {int(pid): query for pid, query in rows}
            self.stuck[str(name)] = StuckCommit(
                gid=name.gid, obstacle=progress.obstacle, waiters=waiters
            )


class Healer:
    """The checks of one database."""

    def __init__(self, using: str) -> None:
        self._using = using
        self._lock = runtime.mutex()
        self.latest = HealingCheck(Sessions(), started_at=-math.inf, is_done=True)
        self.finished = self.latest
        self.coordinated: set[str] = set()
        """The branches of the coordinator's transactions that the next check is to look up."""
        self.next_own_session_at = 0.0
        """The earliest time at which another statement may fail to free a connection."""

    def request(self, *, every_s: float) -> None:
        """Start a check, unless one is running or has begun within `every_s`."""
        with self._lock:
            if not self.latest.is_done or clock.monotonic() - self.latest.started_at < every_s:
                return
            check = HealingCheck(Sessions())
            try:
                runtime.start_thread(partial(self._run, check), "concord-healer")
            except (ImproperlyConfigured, RuntimeError) as error:
                logger.warning("Cannot look for abandoned commits: %s", error)
                check.is_done = True
            self.latest = check

    def _run(self, check: HealingCheck) -> None:
        try:
            check.run(self._using)
            while self.coordinated:
                name = self.coordinated.pop()
                check.progress[name] = coordinated.resolve(name)
        except Exception:
            logger.exception("Could not look for abandoned commits in database %r.", self._using)
        finally:
            self.finished = check
            check.is_done = True
            connections.close_all()


_healers: dict[str, Healer] = {}
runtime.register(after_fork=_healers.clear)


def of(using: str) -> Healer:
    """Return this process's healer of a database."""
    runtime.check_fork()
    return _healers.get(using) or _healers.setdefault(using, Healer(using))
