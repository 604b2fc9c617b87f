"""Finish the blocks whose caller has died, without waiting for their deadline.

Only its caller can vote for a block, and its prepared branches hold row locks until then. Each such
branch therefore names the caller's PostgreSQL session. If those sessions have ended, an abort is
proposed to the register like any other, so a wrong suspicion cannot undo a commit.

A pooler hides the session, and the server does not notice a lost host. The deadline then remains.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

from django.db import connections

from coordination import conf
from coordination.connections.django_db import database
from coordination.connections.django_db.database import UNREACHABLE, StatementError
from coordination.exceptions import DecryptionFailed
from coordination.transactions.branches import tcc
from coordination.transactions.core.engine import Decide, step
from coordination.transactions.core.types import (
    BLOCK_PARTICIPANT,
    SESSION_ARGUMENT,
    Form,
    Outcome,
    TransactionSnapshot,
)
from coordination.transactions.errors import BranchBusy
from coordination.transactions.execution import action_runner
from coordination.transactions.execution.action_runner import DueAction
from coordination.transactions.participants.registry import lookup
from coordination.transactions.stores.backends import store
from coordination.transactions.stores.postgresql.rows import arguments_of

REASON = "its caller's database session ended before the decision"
BATCH = 200
SESSION_DEADLINE_MS = 1_000

_GRACE = "interval '1 second'"
# Only unfinished transactions have `next_at`, and OFFSET keeps the planner to that index. After
# the decision, the first sweep or a branch's failure hands the block to the usual retries.
_WAITING = f"""
FROM (SELECT * FROM concord_transaction WHERE next_at IS NOT NULL OFFSET 0) t,
    LATERAL (SELECT * FROM concord_branch WHERE transaction_id = t.gid OFFSET 0) b
WHERE t.protocol <> 'saga' AND (t.outcome IS NULL OR t.attempts = 0)
    AND b.actual IS NULL AND b.next_at IS NULL
    AND starts_with(b.participant, '{BLOCK_PARTICIPANT}')"""  # noqa: S608
NEXT_DUE = f"SELECT min(t.created_at) + {_GRACE} {_WAITING}"
_SLOW = f"""
SELECT t.gid, b.participant, b."using", b.args {_WAITING}
    AND t.node = %s AND t.created_at <= statement_timestamp() - {_GRACE}
ORDER BY t.created_at DESC LIMIT %s"""
_OF_ONE = f"""
SELECT transaction_id, participant, "using", args FROM concord_branch
WHERE node = %s AND transaction_id = %s AND actual IS NULL
    AND starts_with(participant, '{BLOCK_PARTICIPANT}')"""  # noqa: S608
# Every role may read these columns of every session.
_IS_CONNECTED = """
SELECT EXISTS (SELECT FROM pg_stat_activity WHERE pid = %s AND datname = current_database())"""


class _CallerSession(NamedTuple):
    using: str
    pid: int


def due_checks() -> Iterator[tuple[str, DueAction]]:
    """Yield the gid of each block that is taking long, with the action that checks its caller."""
    rows = database.rows(store().using, _SLOW, (conf.current().node, BATCH))
    for gid, own in _sessions_by_gid(rows).items():
        server = "sessions of " + ", ".join(sorted(session.using for session in own))
        yield gid, DueAction(server, partial(_finish_if_dead, gid, own))


def abort_if_dead(gid: str) -> None:
    """Decide one transaction now, if it is a block whose caller has died."""
    rows = database.rows(store().using, _OF_ONE, (conf.current().node, gid))
    _decide_if_dead(gid, _sessions_by_gid(rows).get(gid, ()))


def _sessions_by_gid(rows: Sequence[tuple[Any, ...]]) -> dict[str, list[_CallerSession]]:
    sessions: dict[str, list[_CallerSession]] = {}
    for gid, participant, using, stored in rows:
        try:
            pid = arguments_of(gid, participant, stored).get(SESSION_ARGUMENT)
        except DecryptionFailed:
            continue
        if pid is not None and using in connections:
            sessions.setdefault(gid, []).append(_CallerSession(using, pid))
    return sessions


def _finish_if_dead(gid: str, sessions: Sequence[_CallerSession]) -> bool:
    if _decide_if_dead(gid, sessions):
        action_runner.advance(gid, finish_locally=True)
    return False


def _decide_if_dead(gid: str, sessions: Sequence[_CallerSession]) -> bool:
    """Return whether the caller is dead."""
    found = {_is_connected(session) for session in sessions}
    is_dead = False in found and True not in found
    if is_dead:
        for snapshot in store().snapshots([gid]):
            _abort_if_undecided(snapshot)
    return is_dead


def _is_connected(session: _CallerSession) -> bool | None:
    """Return whether the session exists, or None if its database does not respond."""
    try:
        params = (session.pid,)
        return bool(
            database.value(session.using, _IS_CONNECTED, params, deadline_ms=SESSION_DEADLINE_MS)
        )
    except (StatementError, *UNREACHABLE):
        return None


def _abort_if_undecided(snapshot: TransactionSnapshot) -> None:
    if snapshot.outcome is not None or any(isinstance(due, Decide) for due in step(snapshot)):
        return
    if all(branch.vote is not None for branch in snapshot.branches if branch.is_of_block):
        return
    status = action_runner.decide(snapshot.gid, Outcome.ABORTED, reason=REASON)
    if status is None or status.outcome is not None:
        return
    # The database that cannot prepare may have committed, which only that database shows.
    for branch in snapshot.branches:
        if branch.form is Form.PIVOT and branch.using in connections:
            work = action_runner.work_of(snapshot, branch)
            with suppress(BranchBusy):
                ballot = tcc.abort_unless_reserved(work, REASON, lookup(branch.participant))
                action_runner.record_votes(snapshot.gid, ballot, quorum=None)
