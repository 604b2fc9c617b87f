"""Commit or roll back orphans: prepared transactions that no other process is going to finish.

As in Citus's transaction recovery, the scan lists the prepared transactions, reads the
coordinator's rows, and lists the prepared transactions again. It finishes a branch that is in both
lists, has a decided outcome, and is so old that no commit or rollback can still be in flight. A
branch whose transaction has no row is left alone, because its outcome is unknown.
"""

import logging
from dataclasses import dataclass, replace
from functools import partial

from django.db import connections

from coordination import conf
from coordination.connections.django_db import database
from coordination.connections.django_db.database import UNREACHABLE, StatementError
from coordination.connections.django_db.introspection import postgresql_aliases
from coordination.exceptions import CoordinationError
from coordination.kernel.settings.values import DATABASE
from coordination.kernel.transaction_ids import (
    QuorumSpec,
    node_of,
    parse_branch_gid,
    quorum_spec_of,
)
from coordination.transactions.branches import precommit, xa
from coordination.transactions.core import block_order
from coordination.transactions.core.branch_names import MESSAGES_MARK
from coordination.transactions.core.types import (
    BranchWork,
    Form,
    Mode,
    Outcome,
    TransactionSnapshot,
)
from coordination.transactions.deciding import recovery
from coordination.transactions.errors import RETRYABLE
from coordination.transactions.execution import completion
from coordination.transactions.execution.action_runner import BROKER
from coordination.transactions.participants.registry import registered
from coordination.transactions.recovery.lanes import Submit, run_now
from coordination.transactions.registers import quorum_recovery
from coordination.transactions.stores.backends import store

logger = logging.getLogger(__name__)

MIN_AGE_S = 10
QUORUM_MIN_AGE_S = 2
"""How long the sweeper leaves a prepared branch alone while the coordinator's database is down.

No message can finish a branch during such an outage. After this time, the sweeper therefore commits
or rolls back the branch itself, according to the outcome in the Paxos quorum.
"""
QUORUM_ABORT_AGE_S = 30
"""How long a branch may stay prepared before the sweeper makes the Paxos quorum decide.

This replaces the transaction's deadline while the coordinator's database, which stores the
deadline, is unreachable. The sweeper proposes an abort, or a commit if the branch has recorded that
all votes were yes (three-phase commit).
"""
# No LIMIT: branches that are left alone would hide the others. The server's own limit is low.
PREPARED = f"""
SELECT gid, extract(epoch FROM clock_timestamp() - prepared)::float,
    NOT pg_try_advisory_xact_lock_shared(hashtextextended(gid, {MESSAGES_MARK}))
FROM pg_prepared_xacts
WHERE database = current_database() AND starts_with(gid, %s) AND NOT pg_is_in_recovery()
    AND clock_timestamp() - prepared >= %s * interval '1 second'
ORDER BY prepared"""  # noqa: S608
UNKNOWN = """
SELECT x.gid FROM unnest(%s::text[]) AS x(gid)
WHERE (SELECT true FROM concord_transaction t WHERE t.gid = x.gid) IS NULL
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class PreparedBranch:
    """A prepared branch of this node, as listed by its database."""

    using: str
    branch_gid: str
    gid: str
    seq: int
    age_s: float
    quorum: QuorumSpec | None = None
    has_messages: bool = False
    """Whether it holds the messages of a block, which must commit after the block's other rows."""


def sweep(*, min_age_s: float = MIN_AGE_S) -> int:
    """Commit or roll back branches that are still prepared although their outcome is decided.

    Return how many were finished. Branches prepared less than `min_age_s` ago and unreachable
    databases are skipped.
    """
    finished = 0
    for using in aliases():
        finished += recovery.recover_database(using, min_age_s=0)  # which spares a live caller
        finished += sweep_database(using, min_age_s=min_age_s)
    return finished


def aliases() -> list[str]:
    """Return the database aliases in which this node's branches may be prepared."""
    return sorted({*_declared_aliases(), *postgresql_aliases()})


def all_prepared() -> list[PreparedBranch]:
    """Return this node's prepared branches, in an order in which they may commit.

    Raises if a participant's database is unreachable.
    """
    declared = _declared_aliases()
    found: dict[str, PreparedBranch] = {}
    for using in dict.fromkeys([*declared, *aliases()]):
        try:
            for branch in prepared(using):
                found.setdefault(branch.branch_gid, branch)  # two aliases may name one database
        except (StatementError, *UNREACHABLE) as error:
            if using in declared:
                raise
            logger.warning("Cannot list the prepared branches of database %s: %s", using, error)
    return sorted(found.values(), key=lambda branch: (branch.has_messages, branch.seq))


def _declared_aliases() -> list[str]:
    """Return the databases of participants, stores and settings. A block may use any other."""
    used = {entry.using for entry in registered().values() if entry.mode is Mode.XA}
    # Database stores host the queue and counter branches of transactions.
    stores = conf.current().stores.values()
    used |= {store.using for store in stores if store.backend == DATABASE}
    used.update(conf.current().atomic_databases)
    return sorted(
        using
        for using in used
        if using in connections and connections[using].vendor == "postgresql"
    )


def prepared(using: str, *, min_age_s: float = 0) -> list[PreparedBranch]:
    """Return this node's branches that have been prepared in `using` for at least `min_age_s`."""
    rows = database.rows(using, PREPARED, (f"cc:{conf.current().node}-", min_age_s))
    branches = []
    for branch_gid, age_s, has_messages in rows:
        parsed = parse_branch_gid(branch_gid)
        if parsed is not None:
            gid, seq = parsed
            branches.append(
                PreparedBranch(
                    using=using,
                    branch_gid=branch_gid,
                    gid=gid,
                    seq=seq,
                    age_s=age_s,
                    quorum=quorum_spec_of(branch_gid),
                    has_messages=has_messages,
                )
            )
    return branches


def unknown(using: str, gids: list[str]) -> list[str]:
    """Return the `gids` for which the coordinator has no row."""
    rows = database.rows(using, UNKNOWN, (gids,)) if gids else []
    return [row[0] for row in rows]


def without_transaction(using: str) -> list[PreparedBranch]:
    """Return this node's prepared branches that the coordinator does not know, oldest first.

    A branch is prepared only once its transaction's row is durable, so that row was lost.
    """
    node = conf.current().node
    ours = [each for each in prepared(using, min_age_s=MIN_AGE_S) if node_of(each.gid) == node]
    lost = set(unknown(store().using, [each.gid for each in ours])) if ours else ()
    return [each for each in ours if each.gid in lost]


def sweep_database(using: str, *, min_age_s: float = MIN_AGE_S, submit: Submit = run_now) -> int:
    """Like `sweep`, for one database. Work that needs the broker is passed to `submit`."""
    try:
        before = prepared(using, min_age_s=min(min_age_s, QUORUM_MIN_AGE_S))
        if not before:
            return 0
        try:
            snapshots = {
                snapshot.gid: snapshot
                for snapshot in store().readable_snapshots({each.gid for each in before})
            }
        except UNREACHABLE as error:
            logger.warning(
                "The coordinator's database is unreachable; finishing prepared branches from "
                "the outcomes in the Paxos quorum instead: %s",
                error,
            )
            return sum(_finish_from_quorum(each) for each in before)
        still_prepared = {each.branch_gid for each in prepared(using, min_age_s=min_age_s)}
        orphans = [each for each in before if each.branch_gid in still_prepared]
        return sum(_finish(each, snapshots.get(each.gid), submit) for each in orphans)
    except (StatementError, *UNREACHABLE) as error:
        logger.warning("Cannot scan database %s for orphaned branches: %s", using, error)
        return 0


def _finish(orphan: PreparedBranch, snapshot: TransactionSnapshot | None, submit: Submit) -> bool:
    if snapshot is None or snapshot.outcome is None or orphan.seq > len(snapshot.branches):
        return False
    branch = snapshot.branches[orphan.seq - 1]
    if branch.finished:
        return finish(orphan, snapshot.outcome)
    if branch.seq in block_order.waiting(snapshot):
        return False
    # The outcome was decided long ago and no message finished the branch; perhaps no worker is
    # running. Finishing needs no participant code, so release the locks here.
    has_tasks = branch.after_commit and not branch.is_of_block
    work = replace(_work(orphan), after_commit=has_tasks, is_in_block=branch.is_of_block)
    record = partial(completion.finish_and_record, [work], snapshot.outcome)
    if not has_tasks:
        record()
    elif finish(orphan, snapshot.outcome):
        submit(BROKER, orphan.branch_gid, record)
    return True


def _finish_from_quorum(orphan: PreparedBranch) -> bool:
    """Commit or roll back a prepared branch according to the outcome in the Paxos quorum.

    This is used while the coordinator's database is down. If the quorum has no outcome and the
    branch has been prepared for `QUORUM_ABORT_AGE_S`, this call proposes one. Return whether the
    branch was finished.
    """
    if orphan.quorum is None:
        return False
    try:
        outcome = quorum_recovery.read_outcome(orphan.gid, orphan.quorum)
        if outcome is None and orphan.age_s >= QUORUM_ABORT_AGE_S:
            precommitted = precommit.is_recorded(orphan.using, orphan.branch_gid)
            outcome = quorum_recovery.force_outcome(
                orphan.gid, orphan.quorum, precommitted=precommitted
            )
    except CoordinationError as error:
        logger.warning(
            "Cannot get the outcome of prepared branch %s from the Paxos quorum: %s",
            orphan.branch_gid,
            error,
        )
        return False
    if outcome is Outcome.COMMITTED and orphan.has_messages:
        return False  # only the coordinator's rows show whether the other databases have committed
    return outcome is not None and finish(orphan, outcome)


def finish(orphan: PreparedBranch, outcome: Outcome) -> bool:
    """Commit or roll back a branch that was left prepared, in this process, and return True.

    Return False if another attempt is working on the branch, if its database is unreachable, or if
    its messages must wait for another branch.
    """
    try:
        if outcome is Outcome.COMMITTED and orphan.has_messages and _has_sibling(orphan):
            return False
        result = xa.finish(_work(orphan), outcome)
    except RETRYABLE as error:
        logger.warning("Could not finish orphaned branch %s: %s", orphan.branch_gid, error)
        return False
    logger.warning(
        "Orphaned branch %s was still prepared, with no process to finish it, and is now %s.",
        orphan.branch_gid,
        result.actual,
    )
    return True


def _has_sibling(orphan: PreparedBranch) -> bool:
    """Return whether another branch of the orphan's transaction is still prepared."""
    return any(other.gid == orphan.gid and other.seq != orphan.seq for other in all_prepared())


def _work(orphan: PreparedBranch) -> BranchWork:
    return BranchWork(
        gid=orphan.gid,
        seq=orphan.seq,
        participant="",
        using=orphan.using,
        mode=Mode.XA,
        form=Form.PREPARE,
        quorum=orphan.quorum,
    )
