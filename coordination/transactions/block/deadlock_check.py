"""Break a deadlock across the databases of blocks. The waiting thread does the work.

PostgreSQL does not know which sessions belong to one block. A block that waits in one database, and
blocks a session in another, therefore names its waiting session in the `application_name` of its
idle ones. It then follows the waits and these links through all of its databases.
"""

from collections.abc import Collection, Iterable
from typing import Any

import django.db

from coordination.connections.django_db import atomic_blocks, database
from coordination.connections.django_db.deadlines import custom_deadline
from coordination.connections.django_db.errors import DeadlockDetected
from coordination.runtime import clock
from coordination.transactions.block.databases import BlockDatabase
from coordination.transactions.branches.self_deadlock import CHECK_TIMEOUT_S, query_separately
from coordination.transactions.core.block_deadlocks import is_victim

SUSPECT_AFTER_S = 30.0
"""How long a block may both wait for a lock and block another of its databases.

This ends the cycles that have no links: those through other code, or through a pooler.
"""
_LINK = "concord waits in "

_BLOCKED_FOR = """
SELECT extract(epoch FROM clock_timestamp() - min(waitstart))::float FROM pg_locks
WHERE CASE WHEN NOT granted THEN pg_backend_pid() = ANY(pg_blocking_pids(pid)) END"""
_SET_LINK = "SET LOCAL application_name = %s"
# The start time tells servers apart. Every role may read these columns of every session.
_SESSIONS = """
SELECT extract(epoch FROM pg_postmaster_start_time())::text, jsonb_agg(jsonb_build_array(
    a.pid, a.application_name, CASE WHEN l.pid IS NOT NULL THEN pg_blocking_pids(a.pid) END,
    coalesce(extract(epoch FROM clock_timestamp() - l.waitstart), 0)))
FROM pg_stat_activity a LEFT JOIN pg_locks l ON l.pid = a.pid AND NOT l.granted
WHERE a.datname = current_database()"""


class _SessionGraph:
    """The lock waits and links of some databases."""

    def __init__(self) -> None:
        self.blockers: dict[str, list[str]] = {}
        self.links: dict[str, str] = {}
        self.waited_s: dict[str, float] = {}

    def has_unread_link(self) -> bool:
        """Return whether a block waits in a database that has not been read."""
        return any(session not in self.waited_s for session in self.links.values())

    def read(self, using: str) -> str:
        """Add the sessions of a database, if it responds. Return the id of its server."""
        server, sessions = query_separately(using, _SESSIONS) or ("", [])
        for pid, application, blockers, waited_s in database.load_json(sessions):
            session = f"{server}:{pid}"
            self.waited_s[session] = waited_s
            if blockers:
                self.blockers[session] = [f"{server}:{blocker}" for blocker in blockers]
            if (application or "").startswith(_LINK):
                self.links[session] = application.removeprefix(_LINK)
        return str(server)


def check(
    waiting: BlockDatabase, members: Collection[BlockDatabase], aliases: Iterable[str]
) -> None:
    """Raise the driver's deadlock error if the slow statement in `waiting` must give up.

    `aliases` has all databases of the block. `members` lacks the dormant ones.
    """
    if not waiting.connection.in_atomic_block:
        return  # a COMMIT must not be cancelled
    joined = [member for member in members if member is not waiting and member.has_joined]
    if any(member.connection.vendor == "sqlite" for member in joined):
        _check_recovery(waiting)
    for member in joined:
        member.inspector.poll()
    idle = [member for member in joined if atomic_blocks.is_idle_in_transaction(member.connection)]
    blocked_s = max((_query(member, _BLOCKED_FOR) or 0 for member in idle), default=0)
    if not blocked_s:
        return
    graph = _SessionGraph()
    own = f"{graph.read(waiting.alias)}:{waiting.connection.connection.info.backend_pid}"
    # A pooler hides which session is this block's.
    waited_s = graph.waited_s.get(own, max(graph.waited_s.values(), default=0))
    if not waited_s:
        return
    for member in idle:
        _query(member, _SET_LINK, _LINK + own)
    for member in joined:
        graph.read(member.alias)
    used = {member.alias for member in (waiting, *joined)}
    for alias in aliases:  # the cycle may pass through a database that this block has not used
        if alias not in used and graph.has_unread_link():
            graph.read(alias)
    if is_victim(own, graph.blockers, graph.links):
        finding = "deadlock detected"
    elif min(waited_s, blocked_s, clock.monotonic() - waiting.statement_started) >= SUSPECT_AFTER_S:
        finding = f"deadlock suspected after {SUSPECT_AFTER_S:g} s"
    else:
        return
    raise DeadlockDetected(
        f"{finding}: this atomic block waits for a lock in database "
        f"{waiting.alias!r}, and blocks a transaction in another of its databases. Retry the "
        "block, and write to the databases in the same order everywhere."
    )


def _check_recovery(waiting: BlockDatabase) -> None:
    """Give up a long wait for a prepared branch, whose recovery may need the SQLite lock."""
    if clock.monotonic() - waiting.statement_started < SUSPECT_AFTER_S:
        return
    graph = _SessionGraph()
    server = graph.read(waiting.alias)
    own = f"{server}:{waiting.connection.connection.info.backend_pid}"
    may_be_blocked = own in graph.blockers or own not in graph.waited_s  # as behind a pooler
    prepared = f"{server}:0"  # a prepared transaction has no process
    if may_be_blocked and any(prepared in blockers for blockers in graph.blockers.values()):
        raise DeadlockDetected(
            f"deadlock suspected after {SUSPECT_AFTER_S:g} s: this atomic block waits for a "
            f"prepared transaction in database {waiting.alias!r}, and locks a SQLite database that "
            "its recovery may need. Check that `concord run` is running, and retry the block."
        )


def _query(member: BlockDatabase, sql: str, *params: object) -> Any:
    try:
        with custom_deadline(member.connection, 5 * CHECK_TIMEOUT_S):
            row = atomic_blocks.run_unobserved(member.connection, sql, *params)
    except django.db.Error:
        # That transaction is lost. If the error were hidden, the block would roll back silently.
        member.connection.needs_rollback = True
        raise
    return row[0] if row else None
