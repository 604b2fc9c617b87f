"""End a compensation, confirm or cancel whose work an operator does by hand.

The operator's process inserts the step's barrier row under the branch's lock, as the step would. No
attempt can be running at that moment, and every later attempt finds the row and skips the step.
"""

import django.db
from django.db import connections

from coordination import conf
from coordination.connections.django_db import atomic_blocks
from coordination.exceptions import InvalidArgument, OutcomeUnknown
from coordination.transactions.branches import external_attempts, idempotency_barrier
from coordination.transactions.branches.idempotency_barrier import CANCEL, CONFIRM, BarrierRows
from coordination.transactions.core.engine import PROTOCOLS
from coordination.transactions.core.types import (
    ActualOutcome,
    BranchResult,
    BranchSnapshot,
    BranchWork,
    Form,
    Mode,
    Outcome,
    TransactionSnapshot,
    Vote,
)
from coordination.transactions.errors import BranchBusy, InDoubt
from coordination.transactions.execution import completion
from coordination.transactions.execution.saga_runner import with_local_route
from coordination.transactions.stores.backends import store

BY_HAND = "by_hand"
"""The `reason` of a barrier row that an operator inserted."""
REASON = "done by hand"
LOCK_MS = 3_000


def candidates(gid: str) -> list[BranchSnapshot]:
    """Return the transaction's branches that can be marked as done by hand now."""
    return [
        branch
        for snapshot in store().snapshots([gid])
        for branch in snapshot.branches
        if not _obstacle(snapshot, branch)
    ]


def finish(snapshot: TransactionSnapshot, branch: BranchSnapshot, *, actor: str) -> None:
    """Stop a branch's pending step from ever running, and record the branch as finished.

    Raises InvalidArgument if that is not allowed now, and OutcomeUnknown if a server failed.
    """
    gid, work = snapshot.gid, _work(snapshot, branch)
    committed = snapshot.outcome is Outcome.COMMITTED
    try:
        obstacle = _obstacle(snapshot, branch) or _block_step(work, committed=committed)
        if not obstacle and committed and branch.after_commit:
            completion.send_after_commit(work)
    except BranchBusy:
        obstacle = "an attempt is running, and may still succeed. Try again when it has ended"
    except (django.db.Error, InDoubt) as error:
        idempotency_barrier.is_connection_lost(work.using, error)
        raise OutcomeUnknown(
            f"branch {branch.seq} of {gid} may not be marked as done by hand; try again: {error}",
            store=work.using,
        ) from error
    if obstacle:
        raise InvalidArgument(
            f"branch {branch.seq} of {gid} cannot be marked as done by hand: {obstacle}.", name=gid
        )
    result = BranchResult(
        seq=branch.seq,
        actual=ActualOutcome.COMMITTED if committed else ActualOutcome.ABORTED,
        reason="" if branch.vote is Vote.NO else REASON,  # keep the reason for the abort
    )
    store().finish(gid, [result], by=actor)


def _obstacle(snapshot: TransactionSnapshot, branch: BranchSnapshot) -> str:
    """Return why the branch cannot be marked as done by hand, or "" if it can."""
    work = _work(snapshot, branch)
    has_step = work.mode in (Mode.TCC, Mode.HTTP) or (
        work.mode is Mode.SAGA and snapshot.outcome is Outcome.ABORTED
    )
    rules = {
        "the transaction is undecided. Commit or abort it first": snapshot.outcome is not None,
        "it has already finished, so do not repeat its work": not branch.finished,
        f"it runs on node {branch.node!r}. Mark it there or, in another project, let its step "
        "return without an error": branch.node == conf.current().node,
        "it has no compensation, confirm or cancel in your code. Fix its error and retry": (
            has_step
            and branch.form is Form.PREPARE
            and not branch.participant.startswith("concord.")
        ),
        f"its database {work.using!r} is not in DATABASES. Add it again": (
            work.mode is Mode.HTTP or work.using in connections
        ),
        "later steps must be compensated first": (
            branch in PROTOCOLS[snapshot.protocol].to_finish(snapshot)
        ),
    }
    return next((obstacle for obstacle, is_met in rules.items() if not is_met), "")


def _block_step(work: BranchWork, *, committed: bool) -> str:
    """Insert the step's barrier row, or return why not. An HTTP service keeps its own barrier."""
    if work.mode is Mode.HTTP:
        return ""
    with (
        atomic_blocks.outside_transaction(work.using),
        external_attempts.waiting_for_leases(work),
        idempotency_barrier.locked(work.using, work.branch_gid, limit_ms=LOCK_MS) as rows,
    ):
        if not committed:
            external_attempts.require_none_running(rows)
        return _insert_barrier(rows, CONFIRM if committed else CANCEL)


def _insert_barrier(rows: BarrierRows, step: str) -> str:
    if not (rows.is_reserved() if step == CONFIRM else rows.reason(CONFIRM) is None):
        return "its barrier rows contradict the outcome. Retry it, to record a heuristic outcome"
    rows.forbid_reserve()
    if rows.insert(step, BY_HAND) or rows.reason(step) == BY_HAND:
        return ""
    return "a retry has succeeded, so do not repeat its work"


def _work(snapshot: TransactionSnapshot, branch: BranchSnapshot) -> BranchWork:
    return with_local_route(
        BranchWork(
            gid=snapshot.gid,
            seq=branch.seq,
            participant=branch.participant,
            using=branch.using,
            mode=branch.mode,
            form=branch.form,
            quorum=snapshot.quorum,
        )
    )
