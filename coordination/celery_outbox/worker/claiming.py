"""Lets a message's row decide whether it runs, and records how the run has ended.

This surrounds Celery's tracer. A dropped copy therefore sends no signal and stores no state, and a
row ends only after Celery has sent the task's successors.
"""

import logging
import secrets
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from celery.exceptions import Reject, Retry

from coordination import conf
from coordination.celery_outbox.core.derived_ids import name_callbacks
from coordination.celery_outbox.core.row_header import HEADER, RowHeader
from coordination.celery_outbox.core.states import CeleryState
from coordination.celery_outbox.message_runs import MessageRun, current_run, retry_row_id
from coordination.celery_outbox.once.decorator import has_once
from coordination.celery_outbox.outages import insist
from coordination.celery_outbox.sending import autocommit
from coordination.celery_outbox.sending.repository import SavedMessages
from coordination.celery_outbox.worker import requests
from coordination.celery_outbox.worker.repository import ClaimedMessages, ClaimRequest
from coordination.connections import celery_compat
from coordination.failpoints import hit

logger = logging.getLogger(__name__)

_ENDINGS: Final = {"RETRY": CeleryState.RETRIED, "IGNORED": CeleryState.IGNORED}


def trace(task: Any, run_task: Callable[[dict[str, Any]], Any], request: dict[str, Any]) -> Any:
    """Return the outcome of `run_task(request)`, unless the message is a copy that must not run."""
    row = requests.row_of(request)
    # The task must not pass these on. The main process may share the dict, and still needs them.
    visible = {k: v for k, v in request.items() if k not in (HEADER, requests.WORKER_KEY)}
    if row is None:
        return _run(MessageRun(), partial(run_task, visible))
    rows, claim = ClaimedMessages(row.using), _claim_request(task, request, row)
    granted = insist(partial(rows.claim, claim), task=claim.task)
    if granted is None:
        logger.info("Dropped a second copy of the Celery task %s[%s].", claim.task, claim.task_id)
        return celery_compat.ignored_outcome()
    hit("celery.claimed")
    if granted.crashes and claim.has_once and _has_retried(row, request):
        _end(rows, claim, CeleryState.RETRIED, None, acks_late=task.acks_late)
        return celery_compat.ignored_outcome()
    for kind in ("callbacks", "errbacks"):
        name_callbacks(visible.get(kind), f"{row.id} {kind}")
    run = MessageRun(
        row_id=row.id, crashes=granted.crashes, previous_worker=granted.previous_worker
    )
    try:
        outcome = _run(run, partial(run_task, visible))
    except Exception as error:
        _end(rows, claim, CeleryState.FAILED, error, acks_late=task.acks_late)
        raise
    state, raised = celery_compat.read_outcome(outcome)
    ending = _ENDINGS.get(state, CeleryState.FAILED if raised else CeleryState.SUCCEEDED)
    _end(rows, claim, ending, raised, acks_late=task.acks_late)
    return outcome


def _has_retried(row: RowHeader, request: dict[str, Any]) -> bool:
    """Return whether an earlier run of this message has sent its retry.

    Another run could find the retry's `@once` record, succeed too, and repeat the successors.
    """
    rows = SavedMessages(conf.current().transactions.using)
    return insist(partial(rows.exists, retry_row_id(row.id, request)), task=request["task"])


def _claim_request(task: Any, request: dict[str, Any], row: RowHeader) -> ClaimRequest:
    return ClaimRequest(
        id=row.id,
        copy_id=row.copy_id,
        task_id=str(request["id"])[:255],
        task=task.name[:255],
        retries=int(request.get("retries") or 0),
        owner=secrets.token_hex(16),
        worker=request.get(requests.WORKER_KEY, ""),
        may_rerun=bool(task.acks_late) or has_once(task),
        has_once=has_once(task),
        is_redelivered=bool(task.acks_late) and requests.is_redelivered(request),
    )


def _run(run: MessageRun, run_task: Callable[[], Any]) -> Any:
    token = current_run.set(run)
    try:
        return run_task()
    finally:
        try:
            for continuation in run.continuations:
                autocommit.send(continuation)
        finally:
            current_run.reset(token)


def _end(
    rows: ClaimedMessages,
    claim: ClaimRequest,
    state: CeleryState,
    error: BaseException | None,
    *,
    acks_late: bool,
) -> None:
    hit("celery.ran")
    if isinstance(error, Reject) and getattr(error, "requeue", False) and acks_late:
        insist(partial(rows.requeue, claim), task=claim.task)
        return
    cause = error.exc if isinstance(error, Retry) and error.exc is not None else error
    name = "" if cause is None or state is CeleryState.IGNORED else type(cause).__name__[:255]
    insist(partial(rows.end_run, claim, state, name), task=claim.task)
