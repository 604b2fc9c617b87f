"""Submit a transaction: store its rows, message the workers and run the inline branches.

An inline branch runs in the caller's process, but uses the same rows and code as a branch that runs
in a worker. If the caller's process dies at any point, the sweeper can therefore hand the inline
branches to this node's workers.
"""

from coordination.transactions.core import saga_progress
from coordination.transactions.core.engine import SendPhase
from coordination.transactions.core.types import Phase, TransactionStatus
from coordination.transactions.errors import RETRYABLE
from coordination.transactions.execution import branch_group
from coordination.transactions.execution.branch_group import InlineResult
from coordination.transactions.execution.saga_runner import SagaRunner
from coordination.transactions.messaging import branch_requests
from coordination.transactions.stores.pending_begin import PendingBegin


def submit(begin: PendingBegin) -> InlineResult:
    """Store the transaction, send its prepare requests, and run this process's own branches.

    `begin` inserts the transaction's rows. If the insert fails, its error is raised, and this
    process has made no participant's work durable.
    """
    new = begin.new
    if not all(branch.inline for branch in new.branches):
        begin.send()
        branch_requests.send_first(new, foreign=False)
    if any(branch.node != new.node for branch in new.branches):
        begin.wait()
        branch_requests.send_first(new, foreign=True)
    if not new.inline_participants:
        begin.wait()
        return InlineResult(None)
    if new.protocol.is_ordered or new.has_references:
        return InlineResult(_run_inline_steps(begin))
    return branch_group.commit_inline(begin)


def _run_inline_steps(begin: PendingBegin) -> TransactionStatus | None:
    """Run the saga steps that belong to the caller's process.

    If all steps run in this process, the first one may start while the transaction's rows are still
    being inserted. Its work becomes durable only after those rows are. If that insert (`begin`)
    fails, its error is raised.
    """
    new = begin.new
    if not all(branch.inline for branch in new.branches):
        begin.wait()
    inline = {branch.seq: new.first_attempt(branch) for branch in new.inline_participants}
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
