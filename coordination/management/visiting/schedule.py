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


@dataclass(frozen=True, slots=True, kw_only=True)
class PollResult:
    """What one poll has found, in its database and on its whole server."""

    server_id: str
    name: str
    inserts: Mapping[str, int]
    """The number of rows ever inserted, by database name."""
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
    work_at: float = math.inf
    polled_at: float = -math.inf
    server_seen_at: float = -math.inf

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
        return now >= self.polled_at + pause_s

    def begin_poll(self, now: float) -> None:
        """Discard the signs of work that the poll is about to follow up."""
        self.polled_at = now
        self.work_at = math.inf

    def record_poll(self, result: PollResult, now: float) -> list[str]:
        """Record this database's own poll, and return the jobs whose tables have due rows."""
        self.server_id = result.server_id
        self.name = result.name
        self.tables = result.tables
        self.work_at = min(self.work_at, now + min(result.due_in_s.values(), default=math.inf))
        return [job for job, due_in_s in result.due_in_s.items() if due_in_s <= 0]

    def record_server(self, result: PollResult, address: str, now: float) -> list[str]:
        """Record the poll of any database, and return the jobs that it shows to be due here."""
        if result.server_id == self.server_id:
            self.server_seen_at = now
            inserts = result.inserts.get(self.name)
            if self.inserts not in (None, inserts):
                self.work_at = now
            self.inserts = inserts
        elif address != self.address:
            return []
        return [job for job, names in result.due_databases.items() if self.name in names]
