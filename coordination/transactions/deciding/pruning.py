"""Deletes the records that no observer has imported within the retention period.

A process that commits also prunes, so the table is bounded without `concord run`.
"""

import logging
import math
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from coordination import conf, runtime
from coordination.kernel.transaction_ids import node_of, parse_branch_gid
from coordination.runtime import clock
from coordination.transactions.core import pruning as rules
from coordination.transactions.core.deciding import DECIDER_SEQ, BranchState, CommitMember
from coordination.transactions.core.pruning import DecisionState, PruneStep
from coordination.transactions.core.types import Outcome
from coordination.transactions.deciding import finish_notes, inbox, records
from coordination.transactions.deciding.inbox import DatabaseReading
from coordination.transactions.deciding.records import CommitDetails
from coordination.transactions.deciding.sessions import Obstacle, Sessions

logger = logging.getLogger(__name__)

EVERY_S = 60.0
PAGE = 1_000

# A gid begins with its time, so this reads only expired rows.
_EXPIRED = """
SELECT branch_gid, outcome, details FROM concord_commit
WHERE branch_gid > '{after}' AND branch_gid < 'cc:{node}-{before_s:08x}'
    AND at < now() - interval '{retention_ms} ms' ORDER BY branch_gid LIMIT {limit}"""
_DELETE_NOTES = """
DELETE FROM concord_commit WHERE branch_gid IN (
    SELECT branch_gid FROM concord_commit
    WHERE branch_gid > '{prefix}{node}-' AND branch_gid < '{prefix}{node}.'
        AND at < now() - interval '{retention_ms} ms' LIMIT {limit} FOR UPDATE SKIP LOCKED)"""

_looked_at: dict[str, float] = {}


@dataclass(frozen=True, slots=True, kw_only=True)
class _ExpiredRecord:
    key: str
    outcome: Outcome
    commit: CommitDetails

    @property
    def decider(self) -> str:
        return self.commit.members[0].alias

    @property
    def decision_key(self) -> str:
        return records.key_of(self.commit.gid, DECIDER_SEQ)

    @property
    def branches(self) -> dict[str, CommitMember]:
        """Return the members that prepare, by the keys of their records."""
        numbered = enumerate(self.commit.members[1:], start=DECIDER_SEQ + 1)
        return {records.key_of(self.commit.gid, seq): member for seq, member in numbered}


def prune_if_due(own_connections: Collection[BaseDatabaseWrapper]) -> None:
    """After a commit, look for expired records on its idle sessions, and prune in a thread."""
    now = clock.monotonic()
    every_s = min(EVERY_S, conf.current().transactions.retention_ms / 1000)
    aliases = [connection.alias for connection in own_connections]
    due = [alias for alias in aliases if now - _looked_at.get(alias, -math.inf) >= every_s]
    if not due:
        return
    _looked_at.update(dict.fromkeys(due, now))
    # The block is committed, so it must not fail because no thread can start.
    with (
        Sessions(own_connections) as sessions,
        suppress(Obstacle, ImproperlyConfigured, RuntimeError),
    ):
        if found := [alias for alias in due if _expired(sessions, alias, after="", limit=1)]:
            runtime.start_thread(partial(_prune_and_close, found), "concord-commit-pruner")


def prune_database(using: str) -> int:
    """Delete this node's expired records in one database, and return their number."""
    pruned = 0
    after = ""
    try:
        while True:
            with Sessions() as sessions:
                page = _expired(sessions, using, after=after, limit=PAGE)
            pruned += _prune(using, page)
            if len(page) < PAGE:
                _prune_notes(using)
                return pruned
            after = page[-1][0]
    except Obstacle as obstacle:
        logger.debug("Cannot prune the records of commits: %s", obstacle)
        return pruned


def _prune_notes(using: str) -> None:
    sql = _DELETE_NOTES.format(
        prefix=finish_notes.PREFIX,
        node=conf.current().node,
        retention_ms=conf.current().transactions.retention_ms,
        limit=PAGE,
    )
    with Sessions() as sessions:
        sessions.query(using, sql)


def _expired(sessions: Sessions, using: str, *, after: str, limit: int) -> list[tuple[str, ...]]:
    node = conf.current().node
    retention_ms = conf.current().transactions.retention_ms
    sql = _EXPIRED.format(
        after=after or f"cc:{node}-",
        node=node,
        before_s=max(0, (clock.time_ms() - retention_ms) // 1000 + 1),
        retention_ms=retention_ms,
        limit=limit,
    )
    return sessions.query(using, sql)[0]


def _prune(using: str, page: list[tuple[str, ...]]) -> int:
    expired = list(_parse(using, page))
    # Every branch was prepared before its decision, so these later readings cannot miss one.
    readings = _read(expired)
    keys = []
    by_decider = defaultdict(list)
    for record in expired:
        step = _next_step(record, readings)
        if step is PruneStep.DELETE:
            keys.append(record.key)
        elif step is PruneStep.DELETE_AFTER_DECISION:
            by_decider[record.decider].append(record)
    for decider, waiting in by_decider.items():
        with suppress(Obstacle):
            _delete(decider, [record.decision_key for record in waiting])
            keys += [record.key for record in waiting]
    _delete(using, keys)
    return len(keys)


def _parse(using: str, page: list[tuple[str, ...]]) -> Iterator[_ExpiredRecord]:
    for key, outcome, details in page:
        parsed = parse_branch_gid(key)
        if parsed is not None and node_of(parsed[0]) == conf.current().node:
            with suppress(Obstacle):  # the audit reports a malformed record
                commit = records.parse_details(using, parsed[0], details)
                yield _ExpiredRecord(key=key, outcome=Outcome(outcome), commit=commit)


def _read(expired: Collection[_ExpiredRecord]) -> dict[str, DatabaseReading]:
    """Read each member of these commits once. Leave out the databases that cannot be read."""
    keys = defaultdict(list)
    for record in expired:
        if record.key != record.decision_key:
            keys[record.decider].append(record.decision_key)
        for key, member in record.branches.items():
            keys[member.alias].append(key)
    readings = {}
    for alias in keys:
        with suppress(Obstacle):
            readings[alias] = inbox.read(alias, keys[alias])
    return readings


def _next_step(record: _ExpiredRecord, readings: Mapping[str, DatabaseReading]) -> PruneStep:
    branches = record.branches
    states = [
        readings[member.alias].state(key, member)
        if member.alias in readings
        else BranchState.UNKNOWN
        for key, member in branches.items()
    ]
    return rules.next_step(
        record.outcome,
        decision=_decision_state(record, readings),
        branches=states,
        are_branches_read=all(member.alias in readings for member in branches.values()),
    )


def _decision_state(
    record: _ExpiredRecord, readings: Mapping[str, DatabaseReading]
) -> DecisionState:
    if record.key == record.decision_key:
        return DecisionState.THIS_RECORD
    if record.decider not in connections.settings:
        return DecisionState.GONE
    if record.decider not in readings:
        return DecisionState.UNREADABLE
    stored = readings[record.decider].outcomes.get(record.decision_key)
    return DecisionState.STORED if stored is record.outcome else DecisionState.GONE


def _delete(using: str, keys: Collection[str]) -> None:
    if keys:
        literals = ",".join(f"'{key}'" for key in keys)
        inbox.write(using, f"DELETE FROM concord_commit WHERE branch_gid IN ({literals})")


def _prune_and_close(aliases: list[str]) -> None:
    try:
        for alias in aliases:
            prune_database(alias)
    finally:
        connections.close_all()
