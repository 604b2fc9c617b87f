"""Decide a transaction's outcome outside the coordinator's database, then copy it there.

The decision is made in an external register: a write-once value in another store.
"""

from coordination.consensus.core.types import Register
from coordination.consensus.stores.backends import registers_of
from coordination.exceptions import OutcomeUnknown, StoreUnavailable
from coordination.failpoints import hit
from coordination.transactions.core.types import Outcome, TransactionStatus, Vote
from coordination.transactions.registers import paxos_votes
from coordination.transactions.stores.backends import store


def decide(
    gid: str, status: TransactionStatus, *, reason: str, by: str
) -> TransactionStatus | None:
    """Decide the transaction in the external store that holds its outcome; return the new status.

    `status.due` is the outcome to propose. The store keeps the first outcome that is proposed, and
    that outcome is then copied into the transaction's row. Raises StoreUnavailable, OutcomeUnknown
    or RegisterForgotten.
    """
    if status.due is None:
        return status
    if status.quorum is not None and status.quorum.branches:
        return _abort_missing_votes(gid, status, reason=reason, by=by)
    stored = _propose(gid, status, status.due)
    hit("tx.register.after")
    if stored is not status.due:
        reason = f"its register on {status.register!r} already held this outcome"
    if stored is Outcome.ABORTED and status.reason:
        reason = status.reason  # from a no vote whose process may not have reached the register
    try:
        return store().decide(gid, stored, reason=reason, by=by, from_register=True)
    except StoreUnavailable as error:
        raise _row_not_updated(gid, error) from error


def _propose(gid: str, status: TransactionStatus, proposal: Outcome) -> Outcome:
    assert status.period is not None
    register = Register(name=gid, period=status.period)
    try:
        return Outcome(registers_of(status.register).decide(register, proposal))
    except StoreUnavailable as error:
        if _has_no_vote(gid):
            # The next process to reach the register will propose the abort, so it may still happen.
            raise OutcomeUnknown(
                f"a participant of transaction {gid} voted no, but the store that must record "
                f"the abort (its register) is unreachable: {error}"
            ) from error
        raise


def _has_no_vote(gid: str) -> bool:
    snapshots = store().snapshots([gid])
    return any(branch.vote is Vote.NO for snapshot in snapshots for branch in snapshot.branches)


def _abort_missing_votes(
    gid: str, status: TransactionStatus, *, reason: str, by: str
) -> TransactionStatus | None:
    """Propose a no vote to the Paxos quorum for each branch yet to vote; record the result.

    If a branch's own vote reached the quorum first, that vote wins.
    """
    assert status.quorum is not None
    for snapshot in store().snapshots([gid]):
        missing = [branch.seq for branch in snapshot.branches if branch.vote is None]
        ballots = paxos_votes.propose_no(gid, status.quorum, missing, reason=reason)
        hit("tx.register.after")
        try:
            return store().vote(gid, ballots, by=by)
        except StoreUnavailable as error:
            raise _row_not_updated(gid, error) from error
    return None


def _row_not_updated(gid: str, error: StoreUnavailable) -> OutcomeUnknown:
    return OutcomeUnknown(
        f"the outcome of transaction {gid} is saved in its external register, but could not be "
        f"copied to the coordinator's database: {error}"
    )
