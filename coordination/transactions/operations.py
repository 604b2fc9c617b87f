"""Operator actions on transactions, such as retry and resolve. Actions are recorded.

An operator's decision is proposed to the register, the write-once value that holds the outcome.
"""

import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from coordination.base.admin.reasons import require_actor, require_reason
from coordination.connections.django_db import atomic_blocks, database
from coordination.connections.django_db.database import Statement
from coordination.exceptions import CoordinationError, InvalidArgument, StoreUnavailable
from coordination.kernel.reprs import short_repr
from coordination.kernel.transaction_ids import is_gid
from coordination.security.audit.actions import Action
from coordination.security.audit.api import RunningIntervention, intervention
from coordination.security.audit.results import ONE_CHANGE, ActionCounts
from coordination.transactions.core.live_commit import LiveCommit
from coordination.transactions.core.types import OPERATOR_REASON, Outcome
from coordination.transactions.deciding import interventions, lookup
from coordination.transactions.execution import action_runner
from coordination.transactions.participants import breakers
from coordination.transactions.recovery import (
    direct_recovery,
    lost_transactions,
    manual_steps,
    open_holds,
    orphans,
    uncertain_pivots,
)
from coordination.transactions.registers import quorum_recovery
from coordination.transactions.stores.backends import store

logger = logging.getLogger(__name__)


type FinalCheck = Callable[[RunningIntervention], None]
"""Adds to an action's result what it has left undone, as `RemainingWorkCheck` does."""

RETRY_BATCH_SIZE = 200

# The auditor may not have recorded the violation yet. If so, insert it as already acknowledged.
ACKNOWLEDGE_BRANCHES = """
INSERT INTO concord_violation AS v (verdict, gid, branch_seq, kind, sentence, evidence, found_at,
    acknowledged_at, acknowledged_by, acknowledged_reason)
SELECT 'atomicity', b.transaction_id, b.seq, 'heuristic', b.participant || ' ended as ' || b.actual,
    jsonb_build_object('actual', b.actual, 'reason', b.reason), clock_timestamp(),
    clock_timestamp(), x.actor, x.reason
FROM concord_branch b, (VALUES (%s, %s)) AS x(actor, reason)
WHERE b.transaction_id = %s AND starts_with(b.actual, 'heuristic')
ON CONFLICT (verdict, gid, branch_seq, kind) DO UPDATE SET acknowledged_at = clock_timestamp(),
    acknowledged_by = excluded.acknowledged_by, acknowledged_reason = excluded.acknowledged_reason
WHERE v.acknowledged_at IS NULL RETURNING v.id"""
ACKNOWLEDGE_OTHERS = """
UPDATE concord_violation SET acknowledged_at = clock_timestamp(), acknowledged_by = %s,
    acknowledged_reason = %s
WHERE verdict = 'atomicity' AND gid = %s AND acknowledged_at IS NULL RETURNING id"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Resolution:
    """The result of an operator's request to commit or abort a transaction with `resolve`.

    `outcome` is the final outcome, which may differ from the requested one. `changed` is False if
    the transaction was already decided.
    """

    gid: str
    outcome: Outcome
    changed: bool


def retry_now(
    gids: Sequence[str], *, actor: str, reason: str, check: FinalCheck | None = None
) -> int:
    """Finish the transactions `gids` as far as this process can, and request their other steps.

    Return how many of the transactions were unfinished. Raises InvalidArgument unless `reason` has
    at least ten characters. With `check`, rows that stay locked are a part of the action's result.
    """
    gids = list(gids)
    name = ", ".join(map(str, gids))
    with intervention(
        Action.RETRY_TRANSACTION,
        object="transaction",
        name=name,
        actor=actor,
        reason=reason,
        ids=gids,
    ) as record:
        require_reason(reason)
        with atomic_blocks.outside_transaction(store().using):
            live = {gid: commit for gid in gids if (commit := lookup.find(gid))}
            commits = [commit for commit in live.values() if not commit.has_ended]
            interventions.retry(commits, actor=actor)
            stored = store().snapshots(gid for gid in gids if gid not in live)
            unfinished = [snapshot for snapshot in stored if not snapshot.ended]
            for snapshot in unfinished:
                _record_action(snapshot.gid, "retry", actor=actor, reason=reason)
            _advance(*(snapshot.gid for snapshot in stored))
        record.changed_ids = [snapshot.gid for snapshot in unfinished]
        record.changed_ids += [commit.gid for commit in commits]
        retried = len(unfinished) + len(commits)
        record.after = {"retried": retried}
        record.counts = ActionCounts(changed=retried)
        if check is not None:
            check(record)
        return retried


def retry_all_now(*, actor: str, reason: str, check: FinalCheck | None = None) -> int:
    """Reset every process's circuit breakers and retry all transactions, e.g. after an outage.

    Return the number of unfinished transactions. Otherwise like `retry_now`.
    """
    with intervention(
        Action.RETRY_ALL_TRANSACTIONS, object="transaction", name="", actor=actor, reason=reason
    ) as record:
        require_reason(reason)
        breakers.reset_all(store().using)
        commits = lookup.unfinished()
        interventions.retry(commits, actor=actor)
        record.changed_ids = [commit.gid for commit in commits]
        done = len(commits)
        record.after = {"retried": done}
        after = ""
        while gids := store().unfinished(after=after, limit=RETRY_BATCH_SIZE):
            done += retry_now(gids, actor=actor, reason=reason)
            after, record.after = gids[-1], {"retried": done}
        record.counts = ActionCounts(changed=done)
        if check is not None:
            check(record)
        return done


def resolve(
    gid: str, *, outcome: str, actor: str, reason: str, check: FinalCheck | None = None
) -> Resolution:
    """Commit or abort an undecided transaction on an operator's request.

    The outcome can be written only once, so a decision that was stored first wins. The result
    contains the final outcome. A commit requires that every branch has voted, except for an
    external pivot that may have taken effect. That step then counts as done, without its database
    writes. `check` is as for `retry_now`.

    Raises InvalidArgument for an unknown transaction or outcome, a missing reason, or a commit with
    missing votes. Raises OutcomeUnknown if a server failed; the call is then safe to repeat.
    """
    with intervention(
        Action.RESOLVE_TRANSACTION,
        object="transaction",
        name=gid,
        actor=actor,
        reason=reason,
        before={"requested": outcome},
    ) as record:
        require_reason(reason)
        requested = _parse_outcome(outcome)
        # Branches are finished on this decision, so a later failure must not roll it back.
        with atomic_blocks.outside_transaction(store().using):
            resolution = _resolve(gid, requested, actor=actor, reason=reason)
        record.before["outcome"] = None if resolution.changed else resolution.outcome
        record.after = {"outcome": resolution.outcome, "changed": resolution.changed}
        record.counts = ActionCounts(changed=int(resolution.changed))
        if resolution.outcome != requested:
            record.problem = f"The transaction was already {resolution.outcome}."
        if check is not None:
            check(record)
        return resolution


def _resolve(gid: str, requested: Outcome, *, actor: str, reason: str) -> Resolution:
    full_reason = f"{OPERATOR_REASON}{actor}: {reason}"
    if (commit := lookup.find(gid)) is not None:
        decided = interventions.decide(commit, requested, reason=full_reason, actor=actor)
        assert decided.outcome is not None
        return Resolution(gid=gid, outcome=decided.outcome, changed=decided.decided_now)
    status = (
        action_runner.decide(gid, requested, reason=full_reason, force=True, by=actor)
        if is_gid(gid)
        else None
    )
    if status is None:
        raise InvalidArgument(
            f"transaction {short_repr(gid)} is unknown: it was never begun, or was deleted after "
            "its retention period."
        )
    if status.outcome is None and requested is Outcome.COMMITTED:
        status = uncertain_pivots.commit(gid) or status
    if status.outcome is None:
        missing = "1 vote is" if status.pending == 1 else f"{status.pending} votes are"
        raise InvalidArgument(
            f"{gid} cannot be committed: {missing} missing. Wait until every participant has "
            "voted, or abort the transaction.",
            name=gid,
        )
    _record_action(
        gid, "commit" if requested is Outcome.COMMITTED else "abort", actor=actor, reason=reason
    )
    _advance(gid)
    return Resolution(gid=gid, outcome=status.outcome, changed=status.decided_now)


def mark_done_by_hand(gid: str, *, branch: int, actor: str, reason: str) -> None:
    """End the compensation, confirm or cancel of branch number `branch` without running it.

    The operator does the step's work instead. After this call Concord never runs the step, and the
    transaction continues. Only a request that was already sent to an HTTP service may still arrive.

    Raises InvalidArgument if `reason` is missing, or if the step is not pending, is running or has
    succeeded. Raises OutcomeUnknown if a server failed; the call is then safe to repeat.
    """
    with intervention(
        Action.MARK_DONE_BY_HAND,
        object="transaction",
        name=gid,
        actor=actor,
        reason=reason,
        before={"branch": branch},
    ) as record:
        require_actor(actor)
        require_reason(reason)
        with atomic_blocks.outside_transaction(store().using):
            if lookup.find(gid) is not None:
                raise InvalidArgument(
                    f"transaction {gid} has no compensation, confirm or cancel to do by hand. "
                    f"`concord resolve {gid} --explain` shows what it waits for.",
                    name=gid,
                )
            snapshots = store().snapshots([gid]) if is_gid(gid) else []
            chosen = [each for one in snapshots for each in one.branches if each.seq == branch]
            if not chosen:
                raise InvalidArgument(
                    f"transaction {short_repr(gid)} is unknown, or has no branch number "
                    f"{short_repr(branch)}. `concord resolve GID --explain` lists the numbers."
                )
            manual_steps.finish(snapshots[0], chosen[0], actor=actor)
            _record_action(gid, "done_by_hand", actor=actor, reason=reason, seq=chosen[0].seq)
            record.after = {"participant": chosen[0].participant, "outcome": snapshots[0].outcome}
            record.counts = ONE_CHANGE
            _advance(gid)


def acknowledge(gid: str, *, actor: str, reason: str) -> int:
    """Mark a transaction's atomicity violations as repaired, and return how many were open.

    Until then the transaction is shown as stuck and is not pruned.

    Raises InvalidArgument if `reason` is missing, or if the transaction is unknown, has not ended
    or has nothing to acknowledge.
    """
    with intervention(
        Action.ACKNOWLEDGE_TRANSACTION, object="transaction", name=gid, actor=actor, reason=reason
    ) as record:
        require_actor(actor)
        require_reason(reason)
        is_stored = is_gid(gid) and lookup.find(gid) is None
        status = store().status(gid) if is_stored else None
        if status is None or not status.ended:
            raise InvalidArgument(
                f"{short_repr(gid)} cannot be acknowledged: the transaction is unknown or has not "
                "ended."
            )
        branches, others = database.run(
            store().using,
            Statement(ACKNOWLEDGE_BRANCHES, (actor, reason, gid)),
            Statement(ACKNOWLEDGE_OTHERS, (actor, reason, gid)),
        )
        open_before = len(branches.rows) + len(others.rows)
        if not open_before:
            raise InvalidArgument(
                f"transaction {gid} has no unacknowledged violation of atomicity, so there is "
                "nothing to acknowledge.",
                name=gid,
            )
        _record_action(gid, "acknowledge", actor=actor, reason=reason)
        record.after = {"acknowledged": open_before}
        record.counts = ActionCounts(changed=open_before)
        return open_before


def resolve_orphan(
    gid: str, *, outcome: str, actor: str, reason: str, check: FinalCheck | None = None
) -> int:
    """Commit or abort the leftover work of a transaction whose coordinator rows were lost.

    Return how many prepared branches and holds (capacity reserved in a counter or queue) were
    finished. The operator must choose `outcome`, because the stored outcome was lost too. A hold
    can only be released, because the message or amount to apply was in the lost rows.

    This also finishes a block's commit whose deciding database was removed or replaced, unless a
    record in any database contradicts `outcome`. A database that is only down does not count.

    Raises InvalidArgument if the transaction still has a row, if `reason` is missing, or for a
    commit of a transaction that has holds.
    """
    with intervention(
        Action.RESOLVE_ORPHAN,
        object="transaction",
        name=gid,
        actor=actor,
        reason=reason,
        before={"requested": outcome},
    ) as record:
        require_reason(reason)
        requested = _parse_outcome(outcome)
        if (commit := lookup.find(gid)) is not None:
            ended = interventions.force(commit, requested, actor=actor)
        elif store().status(gid) is None:
            ended = _finish_orphan(gid, requested, _list_open_work(), actor=actor, reason=reason)
        else:
            raise InvalidArgument(
                f"transaction {gid} still has its row in the coordinator's database, so it is "
                "not an orphan; use resolve(), or leave out --orphan.",
                name=gid,
            )
        record.after = {"outcome": requested, "ended": ended}
        record.counts = ActionCounts(changed=ended)
        if check is not None:
            check(record)
        return ended


class _OpenWork(NamedTuple):
    """What this node's transactions have not yet committed or rolled back.

    `branches` are prepared database transactions, and `holds` are capacity reserved in counters and
    queues.
    """

    branches: Sequence[orphans.PreparedBranch]
    holds: Sequence[open_holds.OpenHold]


def _list_open_work() -> _OpenWork:
    """List all prepared branches and counter or queue reservations. Scans every key of every
    store.
    """
    branches = orphans.all_prepared()
    held, unreachable = open_holds.list_holds()
    for using, error in unreachable:
        logger.warning(
            "Cannot list the counter and queue reservations in store %r: %s", using, error
        )
    return _OpenWork(branches, held)


def _agree_with_quorum(
    gid: str, requested: Outcome, branches: Sequence[orphans.PreparedBranch]
) -> None:
    """Check that the operator's requested outcome matches the transaction's Paxos quorum, if any.

    If the quorum has not decided yet, a requested abort is proposed to it, and a requested commit
    is rejected. Raises InvalidArgument unless the quorum then holds the requested outcome, and
    StoreUnavailable or OutcomeUnknown if the quorum does not respond.
    """
    quorums = [each.quorum for each in branches if each.gid == gid and each.quorum]
    if not quorums:
        return
    decided = (
        quorum_recovery.force_outcome(gid, quorums[0], precommitted=False)
        if requested is Outcome.ABORTED
        else quorum_recovery.read_outcome(gid, quorums[0])
    )
    if decided is not requested:
        problem = (
            "has not decided, so it can only be aborted" if decided is None else f"{decided} it"
        )
        raise InvalidArgument(
            f"transaction {gid} cannot be {requested}: its Paxos quorum {problem}.", name=gid
        )


def _finish_orphan(
    gid: str, requested: Outcome, open_work: _OpenWork, *, actor: str, reason: str
) -> int:
    """Finish the branches and reservations of one transaction whose row is lost; return how many.

    Raises InvalidArgument for a commit with reservations, and the errors of `_agree_with_quorum`.
    """
    held = [hold for hold in open_work.holds if hold.gid == gid]
    if held and requested is Outcome.COMMITTED:
        raise InvalidArgument(
            f"Transaction {gid} cannot be committed: it reserved capacity on {held[0].kind} "
            f"{held[0].name!r} in store {held[0].store!r}, but its database row, which held the "
            "change to apply, is lost. Abort the transaction instead.",
            name=gid,
        )
    _agree_with_quorum(gid, requested, open_work.branches)
    logger.warning("Orphaned transaction %s is being %s by %s: %s", gid, requested, actor, reason)
    ended = sum(
        orphans.finish(branch, requested) for branch in open_work.branches if branch.gid == gid
    )
    return ended + sum(open_holds.release(hold) for hold in held)


@dataclass(frozen=True, slots=True, kw_only=True)
class OrphanResolution:
    """What `resolve_orphans` did with one transaction whose coordinator rows were lost.

    The field names are the keys of the command's JSON output.
    """

    gid: str
    outcome: Outcome | None
    """The outcome that was applied to the transaction's leftover branches.

    None if no outcome could be determined or applied, so that an operator must decide.
    """
    ended: int
    because: str


def resolve_orphans(*, actor: str, reason: str) -> list[OrphanResolution]:
    """Finish the leftover branches of every transaction whose coordinator rows were lost.

    The outcome is the decision of the transaction's Paxos quorum if there is one, and otherwise the
    result of the branches that have already finished. A transaction with no finished branch is
    aborted.

    Raises InvalidArgument without a reason, and StoreUnavailable if the coordinator's database is a
    standby, which may be missing rows.
    """
    with intervention(
        Action.RESOLVE_ORPHAN, object="transaction", name="", actor=actor, reason=reason
    ) as record:
        require_reason(reason)
        ((is_standby,),) = database.rows(store().using, "SELECT pg_is_in_recovery()")
        if is_standby:
            raise StoreUnavailable(
                f"database {store().using!r} is a standby and may be missing rows, so active "
                "transactions could be mistaken for orphans; connect to the primary.",
                store=store().using,
            )
        open_work = _list_open_work()
        branch_by_gid = {hold.gid: hold.branch for hold in open_work.holds}
        old = [branch for branch in open_work.branches if branch.age_s >= orphans.MIN_AGE_S]
        branch_by_gid |= {branch.gid: branch.branch_gid for branch in old}
        resolved = [
            _finish_from_evidence(
                gid,
                lost_transactions.gather_evidence(branch),
                open_work,
                actor=actor,
                reason=reason,
            )
            for gid, branch in sorted(branch_by_gid.items())
            if store().status(gid) is None
        ]
        resolved += [
            _finish_from_record(commit, actor=actor)
            for commit in lookup.unfinished()
            if commit.lost
        ]
        record.changed_ids = [each.gid for each in resolved if each.ended]
        record.after = {
            each.gid: {"outcome": each.outcome, "ended": each.ended} for each in resolved
        }
        undecided = sum(each.outcome is None for each in resolved)
        record.counts = ActionCounts(changed=len(resolved) - undecided, remaining=undecided)
        return resolved


def _finish_from_evidence(
    gid: str,
    evidence: lost_transactions.OutcomeEvidence,
    open_work: _OpenWork,
    *,
    actor: str,
    reason: str,
) -> OrphanResolution:
    outcome, because, ended = evidence.outcome, evidence.sentence, 0
    if outcome is not None:
        try:
            ended = _finish_orphan(gid, outcome, open_work, actor=actor, reason=reason)
        except CoordinationError as error:
            outcome, because = None, str(error)
    return OrphanResolution(gid=gid, outcome=outcome, ended=ended, because=because)


def _finish_from_record(commit: LiveCommit, *, actor: str) -> OrphanResolution:
    """Finish a block's commit that has lost a database, if another one shows its outcome."""
    unchanged = partial(OrphanResolution, gid=commit.gid, outcome=None, ended=0)
    if commit.outcome is None:  # the original database may still exist, and may have committed
        return unchanged(
            because=f"database {commit.decider.alias!r} was removed or replaced, and no record "
            "shows the outcome; pass the gid, and --commit or --abort"
        )
    try:
        ended = interventions.force(commit, commit.outcome, actor=actor)
    except CoordinationError as error:
        return unchanged(because=str(error))
    because = f"a record shows that it was {commit.outcome}"
    return OrphanResolution(gid=commit.gid, outcome=commit.outcome, ended=ended, because=because)


def _advance(*gids: str) -> None:
    breakers.clear()  # the operator may know that a database is back
    for gid in gids:
        direct_recovery.advance(gid)


def _record_action(gid: str, action: str, *, actor: str, reason: str, **more: int) -> None:
    data = {"action": action, "reason": reason, "actor": actor, **more}
    store().append_event(gid, "transaction.resolved", data=data, by=actor)


def _parse_outcome(value: object) -> Outcome:
    try:
        return Outcome(value if isinstance(value, str) else "")
    except ValueError:
        rule = "outcome must be 'committed' or 'aborted'"
        raise InvalidArgument(f"{rule}, not {short_repr(value, 40)}.") from None
