"""Commit an external pivot whose result an operator has looked up at the outside service.

The operator's process inserts the pivot's barrier row under the branch's lock, as the step would,
and records its yes vote. The step's own database writes and its result are then missing.
"""

from contextlib import suppress

import django.db
from django.db import connections

from coordination import conf
from coordination.connections.django_db import atomic_blocks
from coordination.exceptions import InvalidArgument, OutcomeUnknown
from coordination.transactions.branches import idempotency_barrier, tcc
from coordination.transactions.branches.idempotency_barrier import NEEDS_CANCEL, TRY
from coordination.transactions.core import results
from coordination.transactions.core.protocols import saga
from coordination.transactions.core.types import (
    BranchSnapshot,
    BranchWork,
    Form,
    TransactionSnapshot,
    TransactionStatus,
)
from coordination.transactions.errors import BranchBusy, InDoubt
from coordination.transactions.execution import action_runner
from coordination.transactions.execution.saga_runner import with_local_route
from coordination.transactions.participants.registry import find
from coordination.transactions.recovery.manual_steps import LOCK_MS
from coordination.transactions.stores.backends import store


def is_awaited(gid: str) -> bool:
    """Return whether the transaction waits only for a pivot that may have taken effect.

    Return False if the pivot's database does not respond.
    """
    for snapshot in store().snapshots([gid]):
        if (work := _awaited_pivot(snapshot)) is not None:
            with suppress(InDoubt), atomic_blocks.outside_transaction(work.using):
                return bool(idempotency_barrier.read(work.using, NEEDS_CANCEL, work.branch_gid))
    return False


def commit(gid: str) -> TransactionStatus | None:
    """Record a yes vote for the transaction's pivot. Return None unless it may have taken effect.

    Raises InvalidArgument if that is not allowed now, and OutcomeUnknown if a server failed.
    """
    for snapshot in store().snapshots([gid]):
        if (work := _awaited_pivot(snapshot)) is None:
            break
        try:
            return _vote(snapshot, work)
        except BranchBusy:
            raise InvalidArgument(
                f"{gid} cannot be committed now: an attempt at {work.participant} is running, and "
                "may still succeed. Try again when it has ended.",
                name=gid,
            ) from None
        except (django.db.Error, InDoubt) as error:
            idempotency_barrier.is_connection_lost(work.using, error)
            raise OutcomeUnknown(
                f"{gid} may not be committed; try again: {error}", store=work.using
            ) from error
    return None


def _awaited_pivot(snapshot: TransactionSnapshot) -> BranchWork | None:
    """Return the pivot if only its vote is missing, and this process can reach its database."""
    if snapshot.outcome is not None or saga.decision(snapshot) is not None:
        return None
    for branch in saga.to_prepare(snapshot):
        if branch.form is Form.PIVOT and branch.node == conf.current().node:
            work = with_local_route(action_runner.work_of(snapshot, branch))
            return work if work.using in connections else None
    return None


def _vote(snapshot: TransactionSnapshot, work: BranchWork) -> TransactionStatus | None:
    user = _user_of_result(snapshot, work.seq)
    with atomic_blocks.outside_transaction(work.using):
        with idempotency_barrier.locked(work.using, work.branch_gid, limit_ms=LOCK_MS) as rows:
            if not rows.may_have_started():
                return None
            if rows.insert(TRY, TRY) and user is not None:
                raise InvalidArgument(
                    f"{work.gid} cannot be committed by hand, because {user.participant} needs the "
                    f"result of {work.participant}. Let the step return, or undo its effect and "
                    "abort the transaction.",
                    name=work.gid,
                )
        # An attempt may have ended first, also with a no.
        ballot = tcc.abort_unless_reserved(work, "it had voted no", find(work.participant))
    return action_runner.record_votes(work.gid, ballot, quorum=work.quorum)


def _user_of_result(snapshot: TransactionSnapshot, seq: int) -> BranchSnapshot | None:
    """Return a step whose arguments refer to the result of branch `seq`, if there is one."""
    later = [branch.seq for branch in snapshot.branches if branch.form is Form.FORWARD]
    for number, args in store().arguments(snapshot.gid, later).items():
        if seq in results.sources(args):
            return snapshot.branches[number - 1]
    return None
