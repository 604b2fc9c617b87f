"""Paces the import of blocks' commits for the auditor, and reports what is still missing."""

from __future__ import annotations

import math
from collections import deque
from functools import partial

from coordination import conf
from coordination.connections.django_db import database
from coordination.runtime import clock, deadlines
from coordination.transactions.deciding import importing, inbox
from coordination.transactions.deciding.importing import ImportRun
from coordination.transactions.observe import branch_evidence
from coordination.transactions.observe.branch_evidence import EvidenceUnavailable
from coordination.transactions.observe.rechecker import OTHER_DATABASE_S, ROUND_EVERY_S

POLL_S = 1.0
VISITS_MIN = 4
"""How many databases a step or poll visits in turn, besides those with work left."""
TURNS_MAX = 15
"""Every database has its visit within this many steps or polls."""
RETRY_FACTOR = 3
"""A failed database is skipped for this many times as long as the attempt took."""


def wakes_on() -> list[str]:
    """Return the SQL values that change with a new record in the coordinator's database."""
    return [inbox.newest_sql()] if importing.aliases() else []


class CommitImporter:
    """Visits the databases in turn. `using` is the coordinator's."""

    def __init__(self, using: str) -> None:
        self._using = using
        self._turns = deque(importing.aliases())
        self._due = set(self._turns)
        """The databases that the next step visits out of turn."""
        self._retry_at: dict[str, float] = {}
        self._run = ImportRun()
        self.backlog_s: float | None = None
        """The age of the oldest commit that the last step had no room for."""

    @property
    def databases(self) -> set[str]:
        """Return the databases that records have named, also those of unfinished commits."""
        return self._run.needed.intersection(self._turns)

    @property
    def errors(self) -> dict[str, str]:
        """Return the error of each unreadable database that blocks are known to use."""
        return {using: error for using, error in self._run.errors.items() if self._is_used(using)}

    @property
    def doubt(self) -> str:
        """Return why a commit that cannot be imported may be torn, or ""."""
        return next(iter(self._run.doubts.values()), "")

    @property
    def is_settled(self) -> bool:
        """Return whether the last step left no work."""
        return not (self._due or self.errors)

    @property
    def must_poll(self) -> bool:
        """Return whether two databases could commit without a record in the coordinator's."""
        return len(set(self._turns) - {self._using}) > 1

    def step(self) -> None:
        """Import a batch from each database that is due."""
        failed = self.errors.keys() & self._turns
        visited = sorted({*self._due, *failed, *self._next_turns()})
        self._start_run()
        self._due = set()
        self.backlog_s = None
        # All identities come first, because a record may name a database by a former alias.
        for using in list(filter(self._has_work, visited)):
            self._import_from(using)

    def is_unchanged(self) -> bool:
        """Poll the next databases during a rest. Return False if one needs a step."""
        self._start_run()
        for using in self._next_turns():
            if using != self._using and self._has_work(using):
                self._due.add(using)
        return self.is_settled

    def _start_run(self) -> None:
        """Carry over the identities, and the errors of the databases that are still skipped."""
        now = clock.monotonic()
        self._retry_at = {using: at for using, at in self._retry_at.items() if at > now}
        last = self._run
        errors = {using: error for using, error in last.errors.items() if using in self._retry_at}
        # An alias that is not in DATABASES matters only while a record names it.
        needed = last.needed.intersection([*self._turns, *errors])
        self._run = ImportRun(identities=last.identities, errors=errors, needed=needed)

    def _next_turns(self) -> list[str]:
        count = max(VISITS_MIN, math.ceil(len(self._turns) / TURNS_MAX))
        turns = list(self._turns)[:count]
        self._turns.rotate(-count)
        return turns

    def _has_work(self, using: str) -> bool:
        if using in self._retry_at:
            return False
        started = clock.monotonic()
        is_used = self._is_used(using)
        limit_s = branch_evidence.DEADLINE_MS / 1000 if is_used else OTHER_DATABASE_S
        has_records = deadlines.run(partial(self._probe, using), until=started + limit_s)
        if using not in self._run.identities and not is_used:
            self._retry_at[using] = clock.monotonic() + ROUND_EVERY_S
        self._pause_failed(started)
        return has_records

    def _probe(self, using: str) -> bool:
        if using not in self._run.identities and not self._run.identify(using):
            return False
        try:
            with branch_evidence.reading(using):
                return database.value(using, f"SELECT {inbox.newest_sql()}") is not None
        except EvidenceUnavailable:
            return self._run.identify(using)  # which notes an error that lasts

    def _import_from(self, using: str) -> None:
        started = clock.monotonic()
        run = self._run
        run.is_waiting = False
        backlog_s = run.import_from(using, limit=importing.PAGE)
        if backlog_s is not None:
            self.backlog_s = max(backlog_s, self.backlog_s or 0)
        if backlog_s is not None or run.is_waiting or run.doubts or self.errors:
            self._due.add(using)
        self._pause_failed(started)

    def _pause_failed(self, started: float) -> None:
        now = clock.monotonic()
        for using in self._run.errors:
            self._retry_at.setdefault(using, now + RETRY_FACTOR * (now - started))

    def _is_used(self, using: str) -> bool:
        return using in self._run.needed or using in (self._using, *conf.current().atomic_databases)
