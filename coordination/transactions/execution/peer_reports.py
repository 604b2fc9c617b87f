"""Records the votes and results of transaction branches that ran in other projects (peers).

A peer cannot write to the coordinator's database, so it sends them as messages.
"""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from coordination.connections.django_db.database import StatementError
from coordination.exceptions import BadSignature, InvalidArgument, OutcomeUnknown
from coordination.kernel.reprs import short_repr
from coordination.kernel.transaction_ids import SEQ_MAX, is_gid
from coordination.transactions import spans
from coordination.transactions.core.types import (
    ActualOutcome,
    BranchBallot,
    BranchResult,
    TransactionSnapshot,
    TransactionStatus,
    Vote,
)
from coordination.transactions.errors import InDoubt
from coordination.transactions.execution import action_runner
from coordination.transactions.execution.saga_runner import SagaRunner
from coordination.transactions.messaging import peer_encryption, peer_signatures
from coordination.transactions.messaging.dispatch import VOTE_TASK
from coordination.transactions.stores.backends import identity, store


def receive(message: object) -> dict[str, Any]:
    """Record a remote participant's vote or result, and start the next phase if it is due.

    Raises BadSignature unless the branch belongs to the sender, and InvalidArgument for a malformed
    message.
    """
    envelope = peer_signatures.verify_message(VOTE_TASK, message)
    arguments = envelope.arguments
    gid, seq = arguments.get("gid"), arguments.get("seq")
    if not is_gid(gid) or type(seq) is not int or not 1 <= seq <= SEQ_MAX:
        raise InvalidArgument(
            f"invalid branch id {short_repr(gid)}:{short_repr(seq, 20)} in a peer's message."
        )
    assert isinstance(gid, str)
    snapshot = next(iter(store().snapshots([gid])), None)
    node = None if snapshot is None else _node(snapshot, seq)
    if snapshot is None or node is None:
        raise InvalidArgument(
            f"branch {gid}:{seq} is unknown: it was never begun, or was deleted after its "
            "retention period."
        )
    if node != envelope.sender:
        raise BadSignature(
            f"branch {gid}:{seq} does not belong to the sending node {envelope.sender!r}."
        )
    facts = arguments.get("facts")
    if not isinstance(facts, dict):
        raise InvalidArgument(
            "another project sent a malformed vote or result for a transaction branch: "
            "the message's `facts` field must be a dict, not "
            f"{short_repr(facts)}."
        )
    spans.remember({gid: arguments.get("traceparent")})
    try:
        status = _record(snapshot, seq, str(arguments.get("kind")), facts)
        has_successor = any(seq in branch.after for branch in snapshot.branches)
        is_voting = status is not None and status.outcome is None and status.pending > 0
        if status is not None and (snapshot.protocol.is_ordered or (is_voting and has_successor)):
            SagaRunner(
                gid=gid, local_seqs=(), changed={seq}, recheck_all=status.decided_now
            ).advance()
        elif status is not None and _should_advance(status, str(arguments.get("kind"))):
            action_runner.advance(gid, finish_locally=True)
    except (KeyError, ValueError, StatementError) as error:
        raise InvalidArgument(
            f"the message for branch {gid}:{seq} is malformed: {error}."
        ) from error
    except InDoubt as error:
        raise OutcomeUnknown(
            f"the vote of branch {gid}:{seq} may not have been stored: {error}"
        ) from error
    return {"gid": gid}


def _node(snapshot: TransactionSnapshot, seq: int) -> str | None:
    """Return the project (node) that runs branch `seq`, or None if there is no such branch."""
    return next((branch.node for branch in snapshot.branches if branch.seq == seq), None)


def _should_advance(status: TransactionStatus, kind: str) -> bool:
    """Return whether a remote participant's message lets the coordinator start the next phase.

    `kind` is the type of the message. After a "vote" or "precommitted" message, the next phase is
    due if the outcome is decided or every participant has replied. A "result" reports that a
    participant has already committed or rolled back, so no phase follows it.
    """
    if kind == "result":
        return False
    return status.outcome is not None or status.pending == 0


def _record(
    snapshot: TransactionSnapshot, seq: int, kind: str, facts: Mapping[str, Any]
) -> TransactionStatus | None:
    gid = snapshot.gid
    actual = ActualOutcome(facts["actual"]) if facts.get("actual") else None
    reason = str(facts.get("reason", ""))
    peer = snapshot.branches[seq - 1].node
    returned = peer_encryption.reported_result(facts, gid=gid, seq=seq, peer=peer)
    if kind == "result" and actual is not None:
        return store().finish(
            gid,
            [BranchResult(seq=seq, actual=actual, reason=reason, returned=returned)],
            by=identity(),
        )
    if kind == "precommitted":
        return store().precommitted(gid, [seq], by=identity())
    if kind != "vote":
        raise ValueError(
            f"the message's `kind` is {short_repr(kind, 20)}, but must be 'vote', 'precommitted', "
            "or 'result' together with facts['actual'] (how the branch finished)"
        )
    ballot = BranchBallot(
        seq=seq,
        vote=Vote(facts["vote"]),
        actual=actual,
        reason=reason,
        after_commit=bool(facts.get("after_commit")),
        returned=returned,
    )
    if ballot.vote is Vote.NO and actual is ActualOutcome.ABORTED:
        # The peer wrote no tombstone, so another attempt may still prepare. Request a finish,
        # because the peer does not scan for orphans of our transactions.
        ballot = replace(ballot, actual=None)
    return action_runner.record_votes(gid, ballot, quorum=snapshot.quorum)
