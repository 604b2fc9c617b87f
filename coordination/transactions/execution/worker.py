"""Handle a Celery message that asks a worker to prepare, pre-commit or finish branches.

A message only signals that there is work; the coordinator's rows define it. A worker of another
project (a peer) cannot read the rows, so it uses a signed description of the branches in the
message (the *brief*) and reports back to the coordinator's node.
"""

import logging
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from itertools import groupby
from typing import Any

from coordination.exceptions import BadSignature, InvalidArgument
from coordination.kernel.reprs import short_repr
from coordination.kernel.transaction_ids import SEQ_MAX, QuorumSpec, is_gid, node_of
from coordination.transactions import spans
from coordination.transactions.branches import precommit
from coordination.transactions.core.types import BranchWork, Form, Mode, Outcome, Phase, Vote
from coordination.transactions.errors import RETRYABLE
from coordination.transactions.execution import action_runner, branch_group, completion
from coordination.transactions.execution.branch_group import BranchGroup
from coordination.transactions.execution.saga_runner import SagaRunner, with_local_route
from coordination.transactions.execution.worker_batch import WorkerBatch
from coordination.transactions.messaging import dispatch, peer_encryption, peer_signatures
from coordination.transactions.participants.branch_plan import require_usable
from coordination.transactions.stores.backends import store

logger = logging.getLogger(__name__)

OVERTAKEN_PAUSES_MS = (1, 2, 5, 10, 20, 50, 100)
"""The pauses between a worker's attempts to read the transaction that a message names.

The message can arrive before the transaction's rows are committed. If the rows never appear, the
message is dropped and the sweeper sends another.
"""

Brief = Mapping[str, Any]
"""The data that a worker of another project (a peer) needs in order to run branches.

`branch_requests` puts it in the message, because a peer cannot read the coordinator's tables.
"""


def handle_message(
    phase: Phase,
    gid: str,
    seqs: Sequence[int],
    more: Sequence[tuple[str, Sequence[int]]] = (),
    *,
    redelivered: bool = False,
    message_id: str = "",
) -> str:
    """Prepare, pre-commit or finish the branches that a Celery message names.

    The message covers the transaction `gid` and the transactions in `more`. Return a short status
    for the log.

    A redelivered message may have crashed its previous worker. Its transactions are then run one at
    a time, so that only the transaction that causes the crash uses up its attempts.

    A prepare message with a signed `message_id` runs once, so that replays cannot use them up. The
    broker's `redelivered` flag is not signed, so it allows only one more run of the same branches.
    """
    seqs_by_gid = {gid: seqs, **dict(more)}
    if phase is Phase.PREPARE and not redelivered:
        return _run_phase(phase, seqs_by_gid, message_id=message_id)
    is_limited = phase is Phase.PREPARE and message_id
    return " ".join(
        _run_phase(phase, {gid: seqs}, message_id=f"redelivered {seqs}" if is_limited else "")
        for gid, seqs in seqs_by_gid.items()
    )


prepare = partial(handle_message, Phase.PREPARE)
precommit_branches = partial(handle_message, Phase.PRECOMMIT)
finish = partial(handle_message, Phase.FINISH)


def handle_peer_message(phase: Phase, message: object) -> str:
    """Verify and run a signed request from another project. Return a short status for the log."""
    try:
        envelope = peer_signatures.verify_message(dispatch.TASKS[phase], message)
    except BadSignature:
        return "refused"
    gid, seqs = envelope.arguments["gid"], envelope.arguments["seqs"]
    if not is_gid(gid) or node_of(gid) != envelope.sender:
        logger.error(
            "Rejected a message from peer %s: it does not coordinate transaction %r.",
            envelope.sender,
            gid,
        )
        return "refused"
    spans.remember({gid: envelope.arguments.get("traceparent")})
    brief = peer_encryption.decrypt_brief(
        envelope.arguments["brief"], gid=gid, peer=envelope.sender
    )
    return _run_phase(phase, {gid: seqs}, brief)


def _run_phase(
    phase: Phase,
    seqs_by_gid: Mapping[str, Sequence[int]],
    brief: Brief | None = None,
    *,
    message_id: str = "",
) -> str:
    for gid, seqs in seqs_by_gid.items():
        if not is_gid(gid) or not seqs or not all(_is_seq(seq) for seq in seqs):
            raise InvalidArgument(
                f"invalid branch ids {short_repr(gid)}:{short_repr(seqs)} in a message. "
                "The worker needs a valid transaction id and a list of branch numbers, so it ran "
                "no branch."
            )
    handle_local, handle_peer = _HANDLERS[phase]
    try:
        works = _claim(seqs_by_gid, message_id, wait_for_rows=brief is None)
        if works:
            handle_local([with_local_route(work) for work in works])
            return "done"
        if brief is None:
            return "unknown"
        for gid in seqs_by_gid:
            for work in _works_from_brief(gid, brief):
                handle_peer(work, brief)
    except RETRYABLE as error:
        logger.info(
            "Could not process the branches of %s now; they will be retried: %s",
            " ".join(seqs_by_gid),
            error,
        )
        return "later"
    return "reported"


def _claim(
    seqs_by_gid: Mapping[str, Sequence[int]], message_id: str, *, wait_for_rows: bool
) -> list[BranchWork]:
    """Load the given branches from the coordinator's database, counting a new attempt for each.

    With `wait_for_rows`, retry briefly if none is found, because a Celery message may arrive before
    its transaction's rows are committed.
    """
    works = store().claim_many(seqs_by_gid, message_id)
    for pause_ms in OVERTAKEN_PAUSES_MS if wait_for_rows else ():
        if works:
            break
        time.sleep(pause_ms / 1000)
        works = store().claim_many(seqs_by_gid, message_id)
    return works


def _is_seq(value: object) -> bool:
    return type(value) is int and 1 <= value <= SEQ_MAX


def _prepare_local(works: Sequence[BranchWork]) -> None:
    groups = []
    for branches in _by_transaction(works):
        if branches[0].protocol.is_ordered or branches[0].has_references:
            _step(branches[0].gid, partial(SagaRunner.prepare, works=branches))
            continue
        _finish_local(branches)  # branches that were decided before this message arrived
        waiting = [work for work in branches if work.vote is None and work.outcome is None]
        if waiting:
            groups.append(BranchGroup(gid=waiting[0].gid, works=waiting))
    if len(groups) > 1:
        WorkerBatch(groups).run()
    elif groups:
        groups[0].prepare()
        branch_group.finish(groups[0], finish_locally=True)


def _by_transaction(works: Sequence[BranchWork]) -> Iterator[list[BranchWork]]:
    for _, branches in groupby(works, key=lambda work: work.gid):
        yield [*branches]


def _finish_local(works: Sequence[BranchWork]) -> None:
    if works[0].protocol.is_ordered:
        _step(works[0].gid, partial(SagaRunner.finish, works=works))
        return
    unfinished = [work for work in works if work.actual is None and work.outcome is not None]
    if unfinished and unfinished[0].outcome is not None:
        completion.finish_and_record(unfinished, unfinished[0].outcome)


def _precommit_local(works: Sequence[BranchWork]) -> None:
    if any(work.outcome is not None for work in works):
        _finish_local(works)
    elif action_runner.precommit_locally(works):
        action_runner.advance(works[0].gid, finish_locally=True)


def _precommit_for_peer(work: BranchWork, brief: Brief) -> None:
    precommit.record([work])
    dispatch.report("precommitted", gid=work.gid, seq=work.seq, node=node_of(work.gid), facts={})


def _step(gid: str, begin: Callable[[SagaRunner], object]) -> None:
    """Run the saga steps that a message requests, then every step that they unblock.

    `begin` is the function that runs the requested steps. A prepare request that arrives after the
    saga is decided is ignored. The worker does not use that request to commit or compensate the
    steps, because they must finish in the saga's order.
    """
    saga = SagaRunner(gid=gid)
    begin(saga)
    if saga.changed or saga.recheck_all:
        saga.advance()


def _works_from_brief(gid: str, brief: Brief) -> Iterator[BranchWork]:
    for branch in brief["branches"]:
        work = BranchWork(
            gid=gid,
            seq=int(branch["seq"]),
            participant=str(branch["participant"]),
            using="",
            mode=Mode.XA,
            form=Form(branch.get("form", Form.PREPARE)),
            args=dict(branch["args"]),
            remaining_ms=int(brief["remaining_ms"]),
            outcome=Outcome(brief["outcome"]) if brief.get("outcome") else None,
            after_commit=bool(branch.get("after_commit")),
            quorum=QuorumSpec(*spec) if (spec := brief.get("electorate")) else None,
        )
        yield with_local_route(work)


def _prepare_for_peer(work: BranchWork, brief: Brief) -> None:
    if work.outcome is not None:
        _finish_for_peer(work, brief)
        return
    if work.using and work.mode is not Mode.HTTP:
        # The caller could not check this. Do not vote: another worker may have run the branch.
        require_usable(work.participant, work.using, work.mode)
    ballot = action_runner.prepare_branch(work)
    facts = {
        "vote": ballot.vote,
        "actual": ballot.actual,
        "reason": ballot.reason,
        "after_commit": ballot.after_commit,
        **peer_encryption.result_facts(work, ballot.returned, brief),
    }
    dispatch.report("vote", gid=work.gid, seq=work.seq, node=node_of(work.gid), facts=facts)
    logger.info("branch %s:%s voted %s", work.gid, work.seq, Vote(ballot.vote))


def _finish_for_peer(work: BranchWork, brief: Brief) -> None:
    if work.outcome is None:
        return
    result = completion.finish_branch(work, work.outcome)
    facts = {
        "actual": result.actual,
        "reason": result.reason,
        **peer_encryption.result_facts(work, result.returned, brief),
    }
    dispatch.report("result", gid=work.gid, seq=work.seq, node=node_of(work.gid), facts=facts)


_HANDLERS: Mapping[
    Phase, tuple[Callable[[Sequence[BranchWork]], None], Callable[[BranchWork, Brief], None]]
] = {
    Phase.PREPARE: (_prepare_local, _prepare_for_peer),
    Phase.PRECOMMIT: (_precommit_local, _precommit_for_peer),
    Phase.FINISH: (_finish_local, _finish_for_peer),
}
"""Two handlers for each phase: the first for branches read from the coordinator's database, and the
second for branches described in a request from another project (a peer).
"""
