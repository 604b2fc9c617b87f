"""Decides when the sweeper polls a visited database. Does no I/O; times are monotonic seconds."""

import math
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Final

SERVER_POLL_S: Final = 0.9
"""A database is polled if no other poll has described its server for this long."""
QUIET_MIN_S: Final = 2.0
QUIET_VISITS_PER_S: Final = 4
"""How many of a server's transient databases are polled without a sign of work.

Statistics are only a hint: they can be late or turned off, and an UPDATE can make a row due.
"""
BUSY_VISITS_PER_S: Final = 20
"""The same limit for databases that may have work."""
UNTOUCHED_TURNS: Final = 16
"""An untouched database is polled in only one of this many turns."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PollResult:
    """What one poll has found, in its database and on its whole server."""

    server_id: str
    name: str
    inserts: Mapping[str, int]
    """The number of rows ever inserted, by database name."""
    updates: Mapping[str, int]
    """The same for updated rows."""
    in_use: Collection[str]
    """The names of the databases with a session."""
    counts_writes: bool
    """Whether the statistics count this database's writes. They miss those of replication."""
    due_databases: Mapping[str, Collection[str]]
    """The names of the databases with due work, by job."""
    tables: Collection[str]
    """Those of the jobs' tables that this database has."""
    due_in_s: Mapping[str, float]
    """The seconds until this database's next work, by job."""


@dataclass(slots=True, kw_only=True)
class VisitedDatabase:
    """What the sweeper knows about one database."""

    alias: str
    address: str
    name: str
    rivals: int
    """The number of databases that share the server's rate of visits, or 0 for a kept one."""
    server_id: str | None = None
    """None unless the last poll succeeded. Behind a pooler, one address may have many servers."""
    tables: Collection[str] = ()
    inserts: int | None = None
    updates: int | None = None
    counts_writes: bool = False
    is_in_use: bool = True
    was_written: bool = True
    """Whether the statistics have changed since the last poll began."""
    work_at: float = math.inf
    polled_at: float = -math.inf
    server_seen_at: float = -math.inf

    @property
    def is_untouched(self) -> bool:
        """Whether the statistics prove that nothing was written since the last poll.

        A session may report its writes late, but it reports them before it ends.
        """
        return self.counts_writes and not (self.was_written or self.is_in_use)

    def needs_poll(self, now: float) -> bool:
        """Return whether a poll is due."""
        if not self.rivals:
            return True
        if self.server_id is not None and now - self.server_seen_at >= SERVER_POLL_S:
            return True
        if self.server_id is None or now >= self.work_at:
            pause_s = self.rivals / BUSY_VISITS_PER_S
        else:
            pause_s = max(QUIET_MIN_S, self.rivals / QUIET_VISITS_PER_S)
            if self.is_untouched:
                pause_s *= UNTOUCHED_TURNS
        return now >= self.polled_at + pause_s

    def begin_poll(self, now: float) -> None:
        """Discard the signs of work that the poll is about to follow up."""
        self.polled_at = now
        self.work_at = math.inf
        self.was_written = False

    def record_poll(self, result: PollResult, now: float) -> list[str]:
        """Record this database's own poll, and return the jobs whose tables have due rows."""
        self.server_id = result.server_id
        self.name = result.name
        self.tables = result.tables
        self.counts_writes = result.counts_writes
        self.work_at = min(self.work_at, now + min(result.due_in_s.values(), default=math.inf))
        return [job for job, due_in_s in result.due_in_s.items() if due_in_s <= 0]

    def record_server(self, result: PollResult, address: str, now: float) -> list[str]:
        """Record the poll of any database, and return the jobs that it shows to be due here."""
        if result.server_id == self.server_id:
            self.server_seen_at = now
            inserts = result.inserts.get(self.name)
            if self.inserts not in (None, inserts):
                self.work_at = now
            updates = result.updates.get(self.name)
            if (inserts, updates) != (self.inserts, self.updates):
                self.was_written = True
            self.inserts = inserts
            self.updates = updates
            self.is_in_use = self.name in result.in_use
        elif address != self.address:
            return []
        return [job for job, names in result.due_databases.items() if self.name in names]
