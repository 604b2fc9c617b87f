"""Imports ended commits into the coordinator's tables. Any number of processes may do so at once.

An auditor of any release reports a witness row without a transaction, and an ended transaction
without its witness rows. The order is therefore:

1. Store the transaction, but not as ended.
2. Turn the records into witness rows, and delete the finish notes. The first record also stays, so
   that a crash loses no work.
3. Mark the transaction as ended.
4. Delete the first record.
"""

import math
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace

from coordination import conf
from coordination.connections.django_db.introspection import postgresql_aliases
from coordination.failpoints import hit
from coordination.kernel.transaction_ids import is_gid
from coordination.transactions.core import importing as rules
from coordination.transactions.core.deciding import DECIDER_SEQ, CommitMember
from coordination.transactions.core.importing import CommitState, ImportStep
from coordination.transactions.deciding import finish_notes, imported_rows, inbox, records
from coordination.transactions.deciding.imported_rows import EndedCommit
from coordination.transactions.deciding.inbox import DatabaseReading, ListedRecord
from coordination.transactions.deciding.records import CommitDetails
from coordination.transactions.deciding.sessions import Obstacle

PAGE = 200


def import_all() -> int:
    """Import every ended commit whose databases are reachable, and return their number."""
    run = ImportRun()
    for using in list(filter(run.identify, aliases())):
        run.import_from(using)
    return run.imported


def import_commit(gid: str) -> bool:
    """Import one commit if it has ended. Return False if there was nothing to import."""
    run = ImportRun()
    for using in filter(run.identify, aliases() if is_gid(gid) else ()):
        run.import_from(using, gid=gid)
        if run.imported or run.is_waiting:
            break
    return bool(run.imported)


def aliases() -> list[str]:
    """Return the databases that may have records to import, without connecting."""
    found = postgresql_aliases()
    return found if len(found) > 1 and conf.current().transactions.using in found else []


@dataclass(kw_only=True)
class ImportRun:
    """One round of importing, and what it has met. It uses one database at a time."""

    identities: dict[str, str] = field(default_factory=dict)
    """By alias, for the databases that have the table of records."""
    errors: dict[str, str] = field(default_factory=dict)
    """By alias, for the databases that this round does not try again."""
    needed: set[str] = field(default_factory=set)
    """The aliases that unexpired records have named."""
    doubts: dict[str, str] = field(default_factory=dict)
    """By gid, why a commit that cannot be imported may be torn."""
    imported: int = 0
    discarded: int = 0
    is_waiting: bool = False
    """Whether a commit had a prepared branch."""

    def identify(self, using: str) -> bool:
        """Note the database's identity, and return whether it has a table of records to read."""
        self.identities.pop(using, None)
        if using not in self.errors:
            with self._noting_errors():
                if identity := inbox.identity_if_readable(using):
                    self.identities[using] = identity
        return using in self.identities

    def import_from(
        self, using: str, *, gid: str | None = None, limit: float = math.inf
    ) -> float | None:
        """Import the commits with a record in this database, oldest first.

        If this stops after about `limit` commits, return the age that it has reached, in seconds.
        """
        after = ""
        stop_at = self.imported + self.discarded + limit
        with self._noting_errors():
            while self.errors.keys().isdisjoint([using, conf.current().transactions.using]):
                page = inbox.page(using, after=after, limit=PAGE, gid=gid, without=self._blocking())
                self._import(using, page)
                if len(page) < PAGE:
                    break
                if self.imported + self.discarded >= stop_at:
                    return page[-1].age_s
                after = page[-1].key
        return None

    def _blocking(self) -> set[str]:
        return self.needed & self.errors.keys()

    def _import(self, using: str, page: Sequence[ListedRecord]) -> None:
        retention_s = conf.current().transactions.retention_ms / 1000
        listed = {record.key.split(":")[1]: record for record in page}
        commits = list(self._parse(using, listed))
        # Every branch was prepared before a record became visible, so these reads cannot miss one.
        readings = self._read(commits)
        due: dict[ImportStep, list[EndedCommit]] = defaultdict(list)
        for details in commits:
            age_s = listed[details.gid].age_s
            if not rules.may_be_pruned(age_s=age_s, retention_s=retention_s):
                self.needed.update(member.alias for member in details.members)
            if self._is_reachable(details):
                commit = _assemble(details, readings)
                step = rules.next_step(commit.state, age_s=age_s, retention_s=retention_s)
                due[step].append(commit)
        self.is_waiting |= bool(due[ImportStep.WAIT])
        self.doubts |= {commit.details.gid: _doubt(commit) for commit in due[ImportStep.DOUBT]}
        self._discard(due[ImportStep.DISCARD], using, listed)
        self._store(due[ImportStep.IMPORT], using, listed)

    def _parse(self, using: str, listed: Mapping[str, ListedRecord]) -> Iterator[CommitDetails]:
        for gid, record in listed.items():
            try:
                details = records.parse_details(using, gid, record.details)
            except Obstacle as obstacle:
                self.doubts[gid] = str(obstacle)
            else:
                yield replace(details, members=tuple(map(self._locate, details.members)))

    def _locate(self, member: CommitMember) -> CommitMember:
        """Follow a database whose alias has changed since the commit."""
        if self.identities.get(member.alias) != member.identity:
            for alias, identity in self.identities.items():
                if identity == member.identity:
                    return replace(member, alias=alias)
        return member

    def _read(self, commits: Sequence[CommitDetails]) -> dict[str, DatabaseReading]:
        keys = defaultdict(list)
        for details in commits:
            for seq, member in enumerate(details.members, start=DECIDER_SEQ):
                keys[member.alias].append(records.key_of(details.gid, seq))
        readings = {}
        for alias in sorted(keys.keys() - self.errors.keys()):
            with self._noting_errors():
                readings[alias] = inbox.read(alias, keys[alias])
        return readings

    def _store(
        self, commits: Sequence[EndedCommit], using: str, listed: Mapping[str, ListedRecord]
    ) -> None:
        if not commits:
            return
        self._write_coordinator(imported_rows.insert_sql, commits)
        hit("import.rows.after")
        delete = _with_notes(_keys(commits, slice(1, None)), commits)
        self._move(copy=_keys(commits, slice(None)), delete=delete)
        commits = [commit for commit in commits if self._is_reachable(commit.details)]
        self._write_coordinator(imported_rows.end_sql, commits)
        hit("import.end.after")
        remaining = _keys(commits, slice(1))
        # `using` may be a copy of a member, such as a new shard.
        remaining[using].update(listed[commit.details.gid].key for commit in commits)
        self._move(copy=remaining, delete=remaining)
        self.imported += len(commits)
        for commit in commits:
            self.doubts.pop(commit.details.gid, None)

    def _discard(
        self, commits: Sequence[EndedCommit], using: str, listed: Mapping[str, ListedRecord]
    ) -> None:
        if not commits:
            return
        self._write_coordinator(imported_rows.skip_sql, commits)
        keys = _with_notes(_keys(commits, slice(None)), commits)
        keys[using].update(listed[commit.details.gid].key for commit in commits)
        self._move(copy={}, delete=keys)
        self.discarded += len(commits)

    def _write_coordinator(
        self, make_sql: Callable[[Sequence[EndedCommit]], str], commits: Sequence[EndedCommit]
    ) -> None:
        if commits:
            inbox.write(conf.current().transactions.using, make_sql(commits))

    def _move(self, *, copy: Mapping[str, set[str]], delete: Mapping[str, set[str]]) -> None:
        for alias in sorted({*copy, *delete} - self.errors.keys()):
            with self._noting_errors():
                inbox.move(alias, copy=copy.get(alias, ()), delete=delete.get(alias, ()))
            hit("import.move.after")

    def _is_reachable(self, details: CommitDetails) -> bool:
        return not any(member.alias in self.errors for member in details.members)

    @contextmanager
    def _noting_errors(self) -> Iterator[None]:
        try:
            yield
        except Obstacle as obstacle:
            self.errors[obstacle.alias] = str(obstacle)


def _assemble(details: CommitDetails, readings: Mapping[str, DatabaseReading]) -> EndedCommit:
    decision = None
    states = []
    written_us = {}
    late = {}
    for seq, member in enumerate(details.members, start=DECIDER_SEQ):
        key = records.key_of(details.gid, seq)
        reading = readings[member.alias]
        states.append(reading.state(key, member))
        if key in reading.written_us:
            written_us[seq] = reading.written_us[key]
        if key in reading.late_finishes:
            late[seq] = reading.late_finishes[key]
        if seq == DECIDER_SEQ:
            decision = reading.outcomes.get(key)
    is_being_noted = any(finish.is_under_way for finish in late.values())
    state = CommitState(decision=decision, members=states, is_being_noted=is_being_noted)
    return EndedCommit(details=details, state=state, written_us=written_us, late_finishes=late)


def _keys(commits: Sequence[EndedCommit], part: slice) -> defaultdict[str, set[str]]:
    """Return the keys of that part of each commit's existing records, by alias."""
    keys = defaultdict(set)
    for commit in commits:
        for seq in sorted(commit.written_us)[part]:
            member = commit.details.members[seq - DECIDER_SEQ]
            keys[member.alias].add(records.key_of(commit.details.gid, seq))
    return keys


def _with_notes(
    keys: defaultdict[str, set[str]], commits: Sequence[EndedCommit]
) -> defaultdict[str, set[str]]:
    """Add the keys of the commits' finish notes to `keys`, and return it."""
    for commit in commits:
        for seq in commit.late_finishes:
            member = commit.details.members[seq - DECIDER_SEQ]
            record_key = records.key_of(commit.details.gid, seq)
            keys[member.alias].update(finish_notes.keys_beside([record_key]))
    return keys


def _doubt(commit: EndedCommit) -> str:
    results = zip(commit.details.members, commit.state.actuals, strict=True)
    alias = next(member.alias for member, actual in results if actual.heuristic)
    return f"database {alias!r} does not show the outcome of commit {commit.details.gid}"
