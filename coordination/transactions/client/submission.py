"""Submit a transaction: store its rows, message the workers and run the inline branches.

An inline branch runs in the caller's process, but uses the same rows and code as a branch that runs
in a worker. If the caller's process dies at any point, the sweeper can therefore hand the inline
branches to this node's workers.
"""

import logging

from coordination.exceptions import CoordinationError
from coordination.transactions.core import saga_progress
from coordination.transactions.core.engine import SendPhase
from coordination.transactions.core.types import (
    Form,
    NewTransaction,
    Outcome,
    Phase,
    TransactionStatus,
)
from coordination.transactions.errors import RETRYABLE
from coordination.transactions.execution import action_runner, branch_group
from coordination.transactions.execution.branch_group import InlineResult
from coordination.transactions.execution.saga_runner import SagaRunner
from coordination.transactions.messaging import branch_requests
from coordination.transactions.participants.registry import lookup
from coordination.transactions.stores.pending_begin import PendingBegin

logger = logging.getLogger(__name__)


def submit(begin: PendingBegin) -> InlineResult:
    """Store the transaction, send its prepare requests, and run this process's own branches.

    `begin` inserts the transaction's rows. If the insert fails, its error is raised, and this
    process has made no participant's work durable.

    An unexpected exception, such as a SystemExit from a participant's code, aborts the transaction,
    unless the transaction has an idempotency key. A retry with that key refers to the same
    transaction, and should be able to complete it instead of finding it aborted.
    """
    new = begin.new
    try:
        if not all(branch.inline for branch in new.branches):
            begin.send()
            branch_requests.send_first(new, foreign=False)
        if any(branch.node != new.node for branch in new.branches):
            begin.wait()
            branch_requests.send_first(new, foreign=True)
        if not any(branch.inline for branch in new.branches):
            begin.wait()
            return InlineResult(None)
        if new.protocol.is_ordered:
            return InlineResult(_run_inline_steps(begin))
        return branch_group.commit_inline(begin)
    except (CoordinationError, *RETRYABLE):
        raise
    except BaseException as error:
        if new.key is None:
            _abort(new, f"its caller was stopped by {type(error).__name__}")
        raise


def _run_inline_steps(begin: PendingBegin) -> TransactionStatus | None:
    """Run the saga steps that belong to the caller's process.

    If all steps run in this process, the first one may start while the transaction's rows are still
    being inserted. Its work becomes durable only after those rows are. If that insert (`begin`)
    fails, its error is raised.
    """
    new = begin.new
    if not all(branch.inline for branch in new.branches):
        begin.wait()
    inline = {branch.seq: new.first_attempt(branch) for branch in new.branches if branch.inline}
    requested = {
        SendPhase(Phase.PREPARE, branch.seq)
        for branch in new.branches
        if not branch.after and not branch.inline
    }
    saga = SagaRunner(
        gid=new.gid,
        local_seqs=inline,
        first_attempts=inline,
        begin=begin,
        derived=saga_progress.after_begin(new),
        recheck_all=True,
        handled=requested,
    )
    try:
        saga.advance()
    except RETRYABLE:  # once the rows are stored, a worker runs the remaining steps
        if begin.result is None:
            raise
    return saga.status


def _abort(new: NewTransaction, reason: str) -> None:
    """Abort a transaction whose caller was interrupted while submitting it.

    Otherwise a worker could complete the transaction while the caller's retry does the same work
    again.
    """
    inline = {branch.seq: branch for branch in new.branches if branch.inline}
    try:
        status = action_runner.decide(new.gid, Outcome.ABORTED, reason=reason)
        if status is not None and status.outcome is None:
            for branch in inline.values():
                if branch.form in (Form.ONE_PHASE, Form.PIVOT):  # only its own no vote can abort
                    work, participant = new.first_attempt(branch), lookup(branch.participant)
                    ballot = action_runner.abandon_branch(work, participant, reason=reason)
                    status = action_runner.record_votes(new.gid, ballot, quorum=new.quorum)
        if status is not None and status.outcome is not None:
            SagaRunner(gid=new.gid, local_seqs=inline, recheck_all=True).advance()
    except Exception as error:  # noqa: BLE001 - the caller must see the original exception
        logger.warning(
            "Could not abort transaction %s; the background sweeper will finish it: %s",
            new.gid,
            error,
        )
