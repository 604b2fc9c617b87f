"""Applies a block that commits through the coordinator, for another block that has seen a part."""

from functools import partial

import django.db
from django.db import connections

from coordination import conf
from coordination.connections.django_db import database, patches
from coordination.connections.django_db.deadlines import statement_deadline
from coordination.connections.django_db.errors import UNREACHABLE
from coordination.connections.django_db.lifecycle import is_pooled, without_pool
from coordination.exceptions import CoordinationError
from coordination.kernel.transaction_ids import node_of, parse_branch_gid
from coordination.runtime import clock, deadlines
from coordination.transactions.branches import witness_rows, xa
from coordination.transactions.branches.idempotency_barrier import CONFIRM
from coordination.transactions.core import block_order
from coordination.transactions.core.branch_names import MESSAGES_MARK
from coordination.transactions.core.types import (
    BranchBallot,
    BranchSnapshot,
    Form,
    Outcome,
    TransactionSnapshot,
    Vote,
)
from coordination.transactions.deciding.recovery import Progress
from coordination.transactions.deciding.sessions import REQUEST_S, Obstacle
from coordination.transactions.errors import RETRYABLE
from coordination.transactions.execution import action_runner
from coordination.transactions.stores.backends import store

_FIND_STEP = "SELECT 1 FROM concord_barrier WHERE branch_gid = %s AND op = %s"
_IS_FREE = f"SELECT pg_try_advisory_xact_lock_shared(hashtextextended(%s, {MESSAGES_MARK}))"
_FAILURES = (CoordinationError, django.db.Error, *RETRYABLE)


def resolve(name: str, *, is_needed: bool) -> Progress:
    """Commit this prepared branch if its block is committed. The sweeper records the result.

    A duplicate, or the branch of a transaction that is not a block, counts as undecided. With
    `is_needed`, a block cannot go on without the branch's rows. Call this in a thread that has no
    transaction open.
    """
    parsed = parse_branch_gid(name)
    assert parsed is not None
    gid, seq = parsed
    if node_of(gid) != conf.current().node:
        return Progress()  # the rows and the aliases are that node's, so its sweeper must finish it
    resolving = partial(_resolve, gid, seq, is_needed=is_needed)
    return deadlines.run(resolving, until=clock.monotonic() + 2 * REQUEST_S)


def _resolve(gid: str, seq: int, *, is_needed: bool) -> Progress:
    using = _outside_pool(store().using)
    try:
        for snapshot in store().snapshots([gid]):
            if any(branch.is_of_block for branch in snapshot.branches) and _is_committed(snapshot):
                if _is_duplicate(snapshot, seq):
                    break
                *earlier, wanted = _in_order_up_to(seq, snapshot)
                for branch in earlier:
                    using = _outside_pool(branch.using)
                    try:
                        _commit(snapshot, branch)
                    except RETRYABLE as error:
                        is_down = any(isinstance(e, UNREACHABLE) for e in (error, error.__cause__))
                        if not (is_down and is_needed and _may_overtake(snapshot, wanted)):
                            raise
                using = _outside_pool(wanted.using)
                _commit(snapshot, wanted)
                return Progress(outcome=Outcome.COMMITTED)
    except _FAILURES as error:
        return Progress(obstacle=Obstacle(using, f"failed: {error}"))
    return Progress(is_undecided=True)


def _commit(snapshot: TransactionSnapshot, branch: BranchSnapshot) -> None:
    finish = partial(xa.finish, action_runner.work_of(snapshot, branch), Outcome.COMMITTED)
    deadlines.run(finish, until=clock.monotonic() + REQUEST_S)


def _may_overtake(snapshot: TransactionSnapshot, branch: BranchSnapshot) -> bool:
    """Return whether this is a block's database without messages; see `deciding.may_finish`."""
    name = action_runner.work_of(snapshot, branch).branch_gid
    return branch.is_of_block and database.rows(_outside_pool(branch.using), _IS_FREE, [name])[0][0]


def _is_committed(snapshot: TransactionSnapshot) -> bool:
    """Return whether the outcome is a commit, after recording that of a last resource."""
    for branch in snapshot.branches:
        if snapshot.outcome is None and branch.is_of_block and branch.form is Form.PIVOT:
            return _has_committed(snapshot, branch)
    return snapshot.outcome is Outcome.COMMITTED


def _has_committed(snapshot: TransactionSnapshot, pivot: BranchSnapshot) -> bool:
    work = action_runner.work_of(snapshot, pivot)
    with statement_deadline(_outside_pool(work.using)), connections[work.using].cursor() as cursor:
        cursor.execute(_FIND_STEP, [work.branch_gid, CONFIRM])
        if cursor.fetchone() is None:
            return False
    if database.is_postgresql(work.using):
        witness_rows.wait_for_standbys(work.using)
    status = action_runner.record_votes(
        work.gid, BranchBallot(seq=work.seq, vote=Vote.YES), quorum=None
    )
    return status is not None and status.outcome is Outcome.COMMITTED


def _is_duplicate(snapshot: TransactionSnapshot, seq: int) -> bool:
    """Return whether the branch's work is already visible. The audit reports a second copy."""
    branch = snapshot.branches[seq - 1]
    if not branch.finished:
        return False
    work = action_runner.work_of(snapshot, branch)
    return witness_rows.read(_outside_pool(work.using), work.branch_gid) is not None


def _in_order_up_to(seq: int, snapshot: TransactionSnapshot) -> list[BranchSnapshot]:
    earlier: list[BranchSnapshot] = []
    for stage in block_order.stages(snapshot):
        if wanted := [branch for branch in stage if branch.seq == seq]:
            return earlier + wanted
        earlier += filter(action_runner.can_finish_locally, stage)
    return [snapshot.branches[seq - 1]]  # a failover has brought it back


def _outside_pool(using: str) -> str:
    """Keep this thread out of Django's pool, whose connections the waiting blocks may all have."""
    if is_pooled(connections[using]):
        patches.set_connection(using, without_pool(using))
    return using
