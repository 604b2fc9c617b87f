"""The Celery tasks of transactions. They have stable names, use JSON and are idempotent."""

from collections.abc import Sequence
from functools import partial
from typing import Any

from celery import current_app

from coordination.base.celery_api.json_tasks import (
    SIGNED_ID,
    call_for_response,
    internal_task,
    json_task,
)
from coordination.base.celery_api.worker_jobs import run_job
from coordination.transactions import spans, task_handlers
from coordination.transactions.core.types import Phase
from coordination.transactions.execution import peer_reports, worker
from coordination.transactions.messaging.dispatch import TASKS, VOTE_TASK


def _branch_task(phase: Phase) -> Any:
    @internal_task(TASKS[phase])
    def branches(
        gid: str = "",
        seqs: Sequence[int] = (),
        more: Sequence[tuple[str, Sequence[int]]] = (),
        sealed: dict[str, str] | None = None,
        **_: Any,
    ) -> str:
        """Run one phase, such as prepare, for some branches of the transaction `gid`.

        `seqs` are the branches' numbers, and `more` holds further (gid, seqs) pairs to run. Another
        Django project sends its signed request in `sealed` instead. Unknown arguments from a newer
        Concord version are ignored, because the coordinator's rows define the work.
        """
        request = current_app.tasks[TASKS[phase]].request
        if sealed is not None:
            return run_job(request, partial(worker.handle_peer_message, phase, sealed))
        spans.remember((request.headers or {}).get(spans.MESSAGE_HEADER))
        redelivered = bool((request.delivery_info or {}).get("redelivered"))
        job = partial(
            worker.handle_message,
            phase,
            gid,
            seqs,
            more,
            redelivered=redelivered,
            message_id=request.get(SIGNED_ID, ""),
        )
        return run_job(request, job)

    return branches


prepare_branches = _branch_task(Phase.PREPARE)
precommit_branches = _branch_task(Phase.PRECOMMIT)
finish_branches = _branch_task(Phase.FINISH)


begin = json_task("coordination.transaction.begin", task_handlers.begin_transaction)
status = json_task("coordination.transaction.status", task_handlers.transaction_status)
cancel = json_task("coordination.transaction.cancel", task_handlers.cancel_transaction)


@internal_task(VOTE_TASK)
def vote(sealed: dict[str, str]) -> dict[str, Any]:
    """Record the vote or result of a transaction branch that ran in another Django project.

    That project cannot write to this project's tables, so it sends the signed message `sealed`.
    """
    return call_for_response(peer_reports.receive, sealed)
