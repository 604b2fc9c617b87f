"""Deletes the records that no observer has imported within the retention period.

A process that commits also prunes, so the table is bounded without `concord run`.
"""

import logging
import math
from collections.abc import Collection
from contextlib import suppress
from functools import partial

from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from coordination import conf, runtime
from coordination.kernel.transaction_ids import node_of, parse_branch_gid
from coordination.runtime import clock
from coordination.transactions.core import deciding
from coordination.transactions.core.deciding import DECIDER_SEQ, BranchState, CommitMember
from coordination.transactions.core.types import Outcome
from coordination.transactions.deciding import records
from coordination.transactions.deciding.sessions import Obstacle, Sessions

logger = logging.getLogger(__name__)

EVERY_S = 60.0
PAGE = 1_000

# A gid begins with its time, so this reads only expired rows.
_EXPIRED = """
SELECT branch_gid, outcome, details FROM concord_commit
WHERE branch_gid > '{after}' AND branch_gid < 'cc:{node}-{before_s:08x}'
    AND at < now() - interval '{retention_ms} ms' ORDER BY branch_gid LIMIT {limit}"""

_looked_at: dict[str, float] = {}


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
                return pruned
            after = page[-1][0]
    except Obstacle as obstacle:
        logger.debug("Cannot prune the records of commits: %s", obstacle)
        return pruned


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
    # Every branch was prepared before its decision, so these later listings cannot miss one.
    listings = _Listings()
    keys = []
    for key, outcome, details in page:
        parsed = parse_branch_gid(key)
        if parsed is None or node_of(parsed[0]) != conf.current().node:
            continue
        with suppress(Obstacle):  # the audit reports a malformed record
            commit = records.parse_details(using, parsed[0], details)
            states = [listings.state(commit.gid, member) for member in commit.members[DECIDER_SEQ:]]
            if deciding.may_prune(Outcome(outcome), states):
                keys.append(f"'{key}'")
    if keys:
        with Sessions() as sessions:
            sessions.query(
                using, f"DELETE FROM concord_commit WHERE branch_gid IN ({','.join(keys)})"
            )
    return len(keys)


class _Listings:
    """The identity and the prepared branches of each database, read once."""

    def __init__(self) -> None:
        self._identities: dict[str, str | None] = {}
        self._prepared: set[tuple[str, str]] = set()

    def state(self, gid: str, member: CommitMember) -> BranchState:
        if member.alias not in self._identities:
            self._read(member.alias)
        return deciding.branch_state(
            is_prepared=(member.alias, gid) in self._prepared,
            has_record=False,
            is_named_database=self._identities[member.alias] == member.identity,
        )

    def _read(self, alias: str) -> None:
        self._identities[alias] = None
        with Sessions() as sessions, suppress(Obstacle):
            identity = records.identity_of(sessions, alias)
            self._prepared.update(
                (alias, each.name.gid) for each in records.prepared(sessions, alias)
            )
            # Otherwise a failover could bring back a branch whose COMMIT PREPARED a standby lacks.
            if records.flush(sessions, "prune", 0, alias):
                self._identities[alias] = identity


def _prune_and_close(aliases: list[str]) -> None:
    try:
        for alias in aliases:
            prune_database(alias)
    finally:
        connections.close_all()
