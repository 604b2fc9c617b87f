"""Group requests to branches into Celery messages, by node and phase.

A node listed in `PEERS` is another project and cannot read the coordinator's tables. Its messages
carry a signed *brief*: everything that its worker needs to run any phase of the branches.
"""

import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

from coordination import conf
from coordination.exceptions import DecryptionFailed, ResultUnavailable
from coordination.kernel.transaction_ids import QuorumSpec
from coordination.transactions.core.batching import pack_messages
from coordination.transactions.core.types import (
    BranchSnapshot,
    Form,
    Mode,
    NewBranch,
    NewTransaction,
    Phase,
    TransactionSnapshot,
)
from coordination.transactions.messaging import dispatch, peer_encryption, peer_signatures
from coordination.transactions.messaging.backpressure import worker_backlog
from coordination.transactions.stores.backends import identity, store

logger = logging.getLogger(__name__)

Args = Mapping[int, Mapping[str, Any]]


def send_first(*transactions: NewTransaction, foreign: bool) -> None:
    """Send the first prepare requests of new transactions to Celery workers.

    Branches that run in the caller's process or wait for another branch are skipped. With
    `foreign`, only the branches of other nodes are requested; without it, only this node's.

    Pass `foreign=True` only after the transactions' rows are committed, because a worker of another
    node may act on the message alone. This node's workers always read the rows first, so their
    messages may be sent earlier.
    """
    requests = [
        (Phase.PREPARE, new.gid, branch)
        for new in transactions
        for branch in new.branches
        if not branch.inline and (branch.node != new.node) == foreign and not branch.after
    ]
    new_by_gid = {new.gid: new for new in transactions}

    def brief(gid: str, branches: Sequence[NewBranch]) -> dict[str, Any]:
        return _brief(
            branches,
            {branch.seq: branch.args for branch in branches},
            remaining_ms=new_by_gid[gid].deadline_ms,
            quorum=new_by_gid[gid].quorum,
        )

    for phase, node, message in _messages(requests):
        _send(phase, node, message, brief)


def send(
    snapshot: TransactionSnapshot, wanted: Sequence[tuple[Phase, BranchSnapshot]], *, resend: bool
) -> None:
    """Send workers the Celery messages that ask them to run the `wanted` (phase, branch) pairs.

    With `resend`, each request is recorded in the history, and queues with a backlog are skipped.
    """
    args: dict[int, dict[str, Any]] = {}
    requests = []
    for phase, branch in wanted:
        try:
            if peer_signatures.is_peer(branch.node):
                for seq, stored in store().arguments(snapshot.gid, [branch.seq]).items():
                    args[seq] = store().resolve_arguments(snapshot.gid, stored)
        except ResultUnavailable:  # one of this project's workers records the failure instead
            requests.append((phase, snapshot.gid, replace(branch, node=snapshot.node)))
        except DecryptionFailed as error:
            _record_unreadable(snapshot.gid, branch.seq, phase, error)
        else:
            requests.append((phase, snapshot.gid, branch))

    def brief(_gid: str, branches: Sequence[BranchSnapshot]) -> dict[str, Any]:
        return _brief(
            branches,
            args,
            remaining_ms=snapshot.remaining_ms,
            outcome=snapshot.outcome,
            quorum=snapshot.quorum,
        )

    for phase, node, message in _messages(requests):
        queue = dispatch.queue_of(phase, node)
        retries = all(is_retry(phase, branch) for branch in message[snapshot.gid])
        if resend and not worker_backlog.admits(queue, is_retry=retries):
            continue
        if _send(phase, node, message, brief, retries=retries) and resend:
            for branch in message[snapshot.gid]:
                data = {"seq": branch.seq, "phase": phase}
                store().append_event(
                    snapshot.gid, "branch.sent", seq=branch.seq, data=data, by=identity()
                )


def is_retry(phase: Phase, branch: BranchSnapshot) -> bool:
    """Return whether a request repeats failed code, and must therefore give way to other work."""
    releases_locks = phase is Phase.FINISH and branch.mode is Mode.XA
    return branch.has_failed and (branch.form is Form.FORWARD or not releases_locks)


def _record_unreadable(gid: str, seq: int, phase: Phase, error: DecryptionFailed) -> None:
    """Record that a branch's arguments could not be decrypted, so its request was not sent.

    The request was for another project (a peer). The sweeper retries it later.
    """
    reason = f"DecryptionFailed: {error}"
    logger.warning("Branch %s:%s could not %s and will be retried: %s", gid, seq, phase, reason)
    data = {"seq": seq, "phase": phase, "error": reason}
    store().append_event(gid, "branch.delayed", seq=seq, data=data, by=identity(), error=reason)


def _messages[AnyBranch: (NewBranch, BranchSnapshot)](
    wanted: Sequence[tuple[Phase, str, AnyBranch]],
) -> Iterator[tuple[Phase, str, dict[str, Sequence[AnyBranch]]]]:
    """Split the `wanted` (phase, gid, branch) requests into Celery messages.

    Each message is for one phase and one node (project). Yield (phase, node, branches by gid).
    """
    size = conf.current().transactions.branches_per_message
    grouped: dict[tuple[Phase, str], dict[str, list[AnyBranch]]] = {}
    for phase, gid, branch in wanted:
        grouped.setdefault((phase, branch.node), {}).setdefault(gid, []).append(branch)
    for (phase, node), by_gid in grouped.items():
        for message in pack_messages(by_gid, size=size):
            yield phase, node, message


def _send[AnyBranch: (NewBranch, BranchSnapshot)](
    phase: Phase,
    node: str,
    message: Mapping[str, Sequence[AnyBranch]],
    brief: Callable[[str, Sequence[AnyBranch]], Mapping[str, Any]],
    *,
    retries: bool = False,
) -> bool:
    by_gid = {gid: [branch.seq for branch in branches] for gid, branches in message.items()}
    if not peer_signatures.is_peer(node):
        return dispatch.send(phase, by_gid, node=node, is_retry=retries)
    # Each transaction is signed separately for a peer.
    sent = [
        dispatch.send(
            phase,
            {gid: by_gid[gid]},
            node=node,
            brief=peer_encryption.encrypt_brief(brief(gid, branches), gid=gid, peer=node),
        )
        for gid, branches in message.items()
    ]
    return all(sent)


def _brief(
    branches: Sequence[NewBranch] | Sequence[BranchSnapshot],
    args: Args,
    *,
    remaining_ms: int,
    outcome: str | None = None,
    quorum: QuorumSpec | None = None,
) -> dict[str, Any]:
    return {
        "electorate": None if quorum is None else [quorum.branches, quorum.period],
        "remaining_ms": remaining_ms,
        "outcome": outcome,
        "branches": [
            {
                "seq": branch.seq,
                "participant": branch.participant,
                "args": args[branch.seq],
                "form": branch.form,
                "after_commit": isinstance(branch, BranchSnapshot) and branch.after_commit,
            }
            for branch in branches
        ],
    }
