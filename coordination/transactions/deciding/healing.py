"""Looks for abandoned commits in a database while a thread of this process waits there.

A check has a short-lived thread and connections of its own, so it never delays the waiting
statement. All waiters of one database share it.
"""

import logging
import math
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.db import connections

from coordination import runtime
from coordination.runtime import clock
from coordination.transactions.core import branch_names
from coordination.transactions.core.visibility import RecoveryFinding
from coordination.transactions.deciding import coordinated, records, recovery
from coordination.transactions.deciding.recovery import Progress
from coordination.transactions.deciding.sessions import Obstacle, Sessions

logger = logging.getLogger(__name__)

MIN_AGE_S = 0.1
POOLER_QUEUE_S = 1.0
"""How long a pooler may hold back a check's first request before its pool counts as full."""
SUSPECT_AGE_S = 1.0
"""A branch that stays prepared for this long may have been abandoned."""
SUSPICION_S = 60.0
BORROWED_CHECK_EVERY_S = 0.2
RECENT_S = 1.0
"""How long a check's obstacle counts as current, besides the time that the check took."""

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
        THEN pg_blocking_pids(pid) && ARRAY(SELECT pid FROM direct) END);
SELECT pid FROM pg_stat_activity"""

_ON_SERVER = f"""
SELECT gid, extract(epoch FROM clock_timestamp() - prepared), database = current_database()
FROM pg_prepared_xacts WHERE starts_with(gid, '{branch_names.PREFIX}') AND NOT pg_is_in_recovery()
ORDER BY prepared"""


@dataclass(frozen=True, slots=True, kw_only=True)
class StuckCommit:
    """A commit that is past its time limit, and that cannot be finished now."""

    gid: str
    obstacle: Obstacle
    waiters: dict[int, str]
    """The queries of the sessions that wait for its locks, by their process ids."""
    pids: frozenset[int]
    """The process ids of all sessions. A client that knows another is behind a pooler."""


@dataclass(slots=True, eq=False)
class HealingCheck:
    """One check of one database. Waiters read it while it runs."""

    sessions: Sessions
    started_at: float = field(default_factory=clock.monotonic)
    needed: frozenset[str] = frozenset()
    """The branches without whose rows a block cannot go on."""
    ended_at: float = math.inf
    progress: dict[str, Progress] = field(default_factory=dict)
    """What became of each prepared branch, by its name."""
    stuck: dict[str, StuckCommit] = field(default_factory=dict)

    @property
    def queued_s(self) -> float:
        """Return how long a request has had no reply, as in the queue of a pooler."""
        return clock.monotonic() - self.sessions.waiting_since

    def lacks_connection(self, *, is_behind_pooler: bool) -> bool:
        """Return whether a server, or a pooler, has had no connection left for this check."""
        return self.sessions.was_refused or (is_behind_pooler and self.queued_s > POOLER_QUEUE_S)

    def run(self, using: str) -> None:
        """Finish the abandoned commits with a branch in this database, whatever their node."""
        with self.sessions, suppress(Obstacle):
            is_clear = True
            for text, age_s, is_here in self.sessions.query(using, _ON_SERVER)[0]:
                if (name := branch_names.parse(text)) is None or float(age_s) < MIN_AGE_S:
                    continue
                if is_here == "t":
                    self._resolve(records.Prepared(using=using, name=name, age_s=float(age_s)))
                    is_clear &= self.progress[text].is_finished(name.seq)
                elif float(age_s) >= SUSPECT_AGE_S and name.seq <= len(name.tags):
                    of(records.alias_of(name.tags[name.seq - 1])).note_suspect()
            of(using).suspected_at = -math.inf if is_clear else clock.monotonic()

    def _resolve(self, branch: records.Prepared) -> None:
        name = branch.name
        progress = recovery.resolve(self.sessions, branch, is_needed=str(name) in self.needed)
        self.progress[str(name)] = progress
        is_overdue = branch.age_s + clock.monotonic() - self.started_at >= name.limit_ms / 1000
        if is_overdue and progress.obstacle is not None and not progress.is_finished(name.seq):
            rows, everyone = self.sessions.query(branch.using, _WAITERS.format(name=name))
            self.stuck[str(name)] = StuckCommit(
                gid=name.gid,
                obstacle=progress.obstacle,
                waiters={int(pid): query for pid, query in rows},
                pids=frozenset(int(pid) for (pid,) in everyone),
            )


class Healer:
    """The checks of one database."""

    def __init__(self, using: str) -> None:
        self._using = using
        self._lock = runtime.mutex()
        self.latest = HealingCheck(Sessions(), started_at=-math.inf, ended_at=-math.inf)
        self.finished = self.latest
        self.coordinated: set[str] = set()
        """The branches of the coordinator's transactions that the next check is to look up."""
        self.needed: set[str] = set()
        """The next check's `needed`."""
        self.suspected_at = -math.inf
        self._next_borrowed_check_at = 0.0
        self.next_own_session_at = 0.0
        """The earliest time at which another statement may fail to free a connection."""

    @property
    def has_suspect(self) -> bool:
        """Return whether this process has lately found a commit here that may be abandoned."""
        return clock.monotonic() - self.suspected_at < SUSPICION_S

    def note_suspect(self) -> None:
        """Note that a branch has been prepared in this database for unusually long."""
        self.suspected_at = clock.monotonic()

    def finding(self, name: str, *, since: float) -> RecoveryFinding:
        """Return what is known about a branch, for a block that began to wait at `since`."""
        check = self.finished
        if (progress := check.progress.get(name)) is not None:
            if progress.is_undecided and check.started_at >= since:
                return RecoveryFinding.UNDECIDED
            current_until = check.ended_at + RECENT_S + (check.ended_at - check.started_at)
            if progress.obstacle is not None and current_until >= since:
                return RecoveryFinding.OBSTACLE
        is_current = self.latest.ended_at >= since - RECENT_S
        if is_current and self.latest.lacks_connection(is_behind_pooler=True):
            return RecoveryFinding.NO_CONNECTION
        return RecoveryFinding.NOTHING

    def check_on(self, connection: Any, name: str) -> RecoveryFinding:
        """Run a check on a waiter's session, whose transaction has nothing to lose."""
        with self._lock:
            now = clock.monotonic()
            if now < self._next_borrowed_check_at:
                return RecoveryFinding.NOTHING
            self._next_borrowed_check_at = now + BORROWED_CHECK_EVERY_S
        check = HealingCheck(Sessions([connection]))
        check.run(self._using)
        check.ended_at = clock.monotonic()
        self.finished = check
        return self.finding(name, since=now)

    def request(self, *, every_s: float) -> None:
        """Start a check, unless one is running or has begun within `every_s`."""
        with self._lock:
            now = clock.monotonic()
            if self.latest.ended_at == math.inf or now - self.latest.started_at < every_s:
                return
            check = HealingCheck(Sessions(outwaits_queue=True), needed=frozenset(self.needed))
            self.needed -= check.needed
            try:
                runtime.start_thread(partial(self._run, check), "concord-healer")
            except (ImproperlyConfigured, RuntimeError) as error:
                logger.warning("Cannot look for abandoned commits: %s", error)
                check.ended_at = now
            self.latest = check

    def _run(self, check: HealingCheck) -> None:
        try:
            check.run(self._using)
            while self.coordinated:
                name = self.coordinated.pop()
                check.progress[name] = coordinated.resolve(name, is_needed=name in check.needed)
        except Exception:
            logger.exception("Could not look for abandoned commits in database %r.", self._using)
        finally:
            check.ended_at = clock.monotonic()
            self.finished = check
            connections.close_all()


_healers: dict[str, Healer] = {}
runtime.register(after_fork=_healers.clear)


def of(using: str) -> Healer:
    """Return this process's healer of a database."""
    runtime.check_fork()
    return _healers.get(using) or _healers.setdefault(using, Healer(using))
