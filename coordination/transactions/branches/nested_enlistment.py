"""Store the branches that a participant added through a nested `distributed_transaction`.

The new branches are stored before the participant's own work becomes durable, and so before the
participant votes. The transaction needs that vote, so it cannot commit without the new branches. A
participant that is retried must enlist the same branches again.
"""

import json
from collections.abc import Sequence
from typing import Any

from coordination.connections.celery import names as celery_names  # noqa: F401 - before `dispatch` imports Celery
from coordination.connections.django_db import atomic_blocks
from coordination.failpoints import hit
from coordination.transactions.core.types import BranchWork, Phase, Protocol
from coordination.transactions.messaging import branch_requests
from coordination.transactions.participants import capacity_holds
from coordination.transactions.participants.branch_plan import Enlistment
from coordination.transactions.participants.context import Context
from coordination.transactions.stores.backends import identity, store

BRANCHES_MAX = 64
"""The maximum number of branches in one transaction."""

REJECTION_REASONS = {
    "differs": "the participant enlisted other work in an earlier attempt: its nested transaction "
    "must enlist the same participants and arguments on every attempt",
    "late": "the participant began a nested transaction after it had voted, or after the outer "
    "transaction was decided",
    "full": f"with its nested branches, the transaction would have more than {BRANCHES_MAX} "
    "branches",
}


def enlist(work: BranchWork, context: Context) -> None:
    """Add the branches that a participant enlisted in a nested transaction to the outer one.

    The branches are stored, and prepare requests are sent for those that run in other processes.
    Those that run in this process are put in `context.joined`. The participant's own branch votes
    no if the new branches cannot be added. Raises StoreUnavailable or OutcomeUnknown.
    """
    if not context.enlisted and (work.attempt == 1 or _is_fixed(work.protocol)):
        return
    if _is_fixed(work.protocol):
        context.vote_no(
            "the participant begins a nested transaction, which protocol "
            f"{work.protocol.value!r} does not support: all participants must be known before "
            "the transaction starts"
        )
    # Inside the branch's own transaction, the new rows would be rolled back with the branch.
    with atomic_blocks.outside_transaction(store().using):
        joined = _enlist(work, context.enlisted)
    if isinstance(joined, str):
        context.vote_no(joined)
    if context.enlisted:
        context.joined = joined


def _is_fixed(protocol: Protocol) -> bool:
    """Return whether the commit protocol forbids adding branches once a transaction has started.

    That is so for sagas, for Paxos commit, and for a transaction with a last resource (a
    participant that cannot be undone, and so runs last and commits first).
    """
    return protocol.is_ordered or protocol is Protocol.PAXOS


def _enlist(work: BranchWork, enlistments: Sequence[Enlistment]) -> tuple[int, ...] | str:
    """Store the nested branches, and send prepare requests for those that run elsewhere.

    Return the numbers of the new branches that run in this process, or a text that says why the
    branches could not be added.
    """
    hit("branch.enlist.before")
    reply = _store(work, capacity_holds.with_holds(enlistments, all_prepare=True))
    if reply is not None and reply[0] != "enlisted" and len(reply[1]) == len(enlistments):
        # The server's max_prepared_transactions may have changed since the earlier attempt.
        seqs = reply[1]
        for snapshot in store().snapshots([work.gid]):
            modes = [snapshot.branches[seq - 1].mode for seq in seqs]
            reply = _store(work, capacity_holds.with_stored_modes(enlistments, modes))
    if reply is None:
        return (
            "the participant begins a nested transaction, but the outer transaction belongs to "
            "another project"
        )
    if reply[0] != "enlisted":
        return REJECTION_REASONS[reply[0]]
    hit("branch.enlist.after")
    local_seqs = [
        seq for seq, enlistment in zip(reply[1], enlistments, strict=True) if enlistment.inline
    ]
    if len(local_seqs) == len(enlistments):
        return tuple(local_seqs)
    for snapshot in store().snapshots([work.gid]):
        others = [branch for branch in snapshot.branches if branch.seq in reply[1]]
        wanted = [(Phase.PREPARE, branch) for branch in others if branch.seq not in local_seqs]
        branch_requests.send(snapshot, wanted, resend=False)
    return tuple(local_seqs)


def _store(work: BranchWork, enlistments: Sequence[Enlistment]) -> tuple[str, list[int]] | None:
    rows = [_row(enlistment) for enlistment in enlistments]
    return store().enlist(work.gid, work.seq, rows, max_branches=BRANCHES_MAX, by=identity())


def _row(enlistment: Enlistment) -> dict[str, Any]:
    return {
        "participant": enlistment.participant,
        "node": enlistment.node,
        "using": enlistment.using,
        "mode": enlistment.mode,
        "args": json.loads(enlistment.args_json),
    }
