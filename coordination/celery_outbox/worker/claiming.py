"""Runs a message that has a claim, in a pool's process, and says how the run has ended.

This surrounds Celery's tracer, so a row ends only after Celery has sent the task's successors.
"""

import logging
import math
import sys
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from celery.exceptions import Reject, Retry
from django.db import connections

from coordination import conf
from coordination.celery_outbox import relay
from coordination.celery_outbox.core.derived_ids import name_callbacks
from coordination.celery_outbox.core.row_header import RowHeader
from coordination.celery_outbox.core.run_results import RunResult, classify
from coordination.celery_outbox.core.states import CRASHES_MAX, CeleryState
from coordination.celery_outbox.core.transitions import MessageEvent
from coordination.celery_outbox.message_runs import (
    MessageRun,
    RunPostponed,
    current_run,
    retry_row_id,
)
from coordination.celery_outbox.once.decorator import has_once
from coordination.celery_outbox.outgoing import SUBSTITUTES_HEADER
from coordination.celery_outbox.run_endings import RunEnding
from coordination.celery_outbox.sending import autocommit
from coordination.celery_outbox.sending.new_rows import NewMessages
from coordination.celery_outbox.worker import failed_runs, requests
from coordination.celery_outbox.worker.repository import (
    ClaimedMessages,
    GrantedClaim,
)
from coordination.connections.celery import compat as celery_compat
from coordination.connections.celery.messages import FIRST_TRY_HEADER
from coordination.connections.database_errors import DATABASE_ERRORS
from coordination.connections.database_waits import outlast_outage
from coordination.connections.django_db import tenants
from coordination.failpoints import hit
from coordination.kernel.handler_signals import requested_delay_ms

logger = logging.getLogger(__name__)

POSTPONE_S: Final = 2.0
"""When a postponed task is sent again. It doubles with each crash."""


def trace(task: Any, run_task: Callable[[dict[str, Any]], Any], request: dict[str, Any]) -> Any:
    """Return the outcome of `run_task(request)`, unless the message is a copy that must not run."""
    row = requests.row_of(request)
    # The task must not pass these on. The main process may share the dict, and still needs them.
    visible = {k: v for k, v in request.items() if k not in requests.PRIVATE_KEYS}
    hides_nothing = visible.get(SUBSTITUTES_HEADER) == {}
    if hides_nothing:
        del visible[SUBSTITUTES_HEADER]
    if request.get(FIRST_TRY_HEADER):
        run_task = partial(_run_after_failure, task, run_task)
    is_unrecorded = request.get(requests.GRANT_KEY, True) is None
    if row is None or is_unrecorded or row.using not in connections.settings:
        return _run(MessageRun(hides_nothing=hides_nothing), partial(run_task, visible))
    claim = requests.granted_claim(request) or _claim_here(task, request, row)
    if claim is None:
        logger.info("Dropped the Celery task %s[%s]: its row refuses it.", task.name, request["id"])
        return celery_compat.ignored_outcome()
    hit("celery.claimed")
    claimed = _ClaimedRun(task, request, row, *claim)
    claimed.run.hides_nothing = hides_nothing
    if claimed.ends_unstarted():
        return celery_compat.ignored_outcome()
    for kind in ("callbacks", "errbacks"):
        name_callbacks(visible.get(kind), f"{row.id} {kind}")
    try:
        outcome = _run(claimed.run, partial(run_task, visible))
    except Exception as error:
        claimed.end(RunResult(CeleryState.FAILED, error), raised=error)
        raise
    state, raised = celery_compat.read_outcome(outcome)
    error_of_run = _error_behind(raised) if isinstance(raised, Retry) else raised
    claimed.end(classify(state, error_of_run), raised=raised)
    return outcome


def _error_behind(retry: Retry) -> BaseException | None:
    """Return the error for which a task is retried, or None if the task only waits."""
    error: BaseException | None = retry.exc
    # Many tasks call `retry()` in an `except` clause without passing the exception. One that the
    # pool itself is handling, as in a child that was forked meanwhile, is not the task's.
    if (
        error is None
        and not retry.__suppress_context__
        and retry.__context__ is not sys.exception()
    ):
        error = retry.__context__
    if error is None or requested_delay_ms(error) is not None:
        return None
    return error


def _run_after_failure(
    task: Any, run_task: Callable[[dict[str, Any]], Any], request: dict[str, Any]
) -> Any:
    failed_runs.start_over(task, request)
    return run_task(request)


def _claim_here(
    task: Any, request: dict[str, Any], row: RowHeader
) -> tuple[str, GrantedClaim] | None:
    """Claim a message that a task's own `Strategy` has run without the worker's gate."""
    claim = requests.claim_for(task, request, row)
    call = partial(ClaimedMessages(row.using).claim, claim)
    granted = outlast_outage(call, waiter=f"The Celery task {task.name}")
    return (claim.owner, granted) if isinstance(granted, GrantedClaim) else None


def _run(run: MessageRun, run_task: Callable[[], Any]) -> Any:
    run.inherited_tenants = tenants.current()
    token = current_run.set(run)
    try:
        return run_task()
    finally:
        try:
            for continuation in run.continuations:
                autocommit.send(continuation)
        finally:
            current_run.reset(token)


class _ClaimedRun:
    def __init__(
        self,
        task: Any,
        request: dict[str, Any],
        row: RowHeader,
        owner: str,
        granted: GrantedClaim,
    ) -> None:
        has_main_process = requests.GRANT_KEY in request
        self._task = task
        self._request = request
        self._granted = granted
        self._relay = relay.current() if has_main_process else None
        self._ending = RunEnding(
            using=row.using, id=row.id, owner=owner, event=MessageEvent.END_RUN
        )
        self.run = MessageRun(
            row_id=row.id,
            crashes=granted.crashes,
            previous_worker=granted.previous_worker,
            may_postpone=has_main_process and granted.has_payload,
        )

    def ends_unstarted(self) -> bool:
        """End the rerun of a `@once` task if an earlier run has sent its retry, or may have.

        The rerun could find the retry's record, succeed too, and repeat the successors.
        """
        if not self.run.crashes or not has_once(self._task):
            return False
        rows = NewMessages(conf.current().transactions.using)
        has_retried = partial(rows.exists, retry_row_id(self._ending.id, self._request))
        try:
            timeout_s = 0 if self.run.may_postpone else math.inf
            waiter = f"The Celery task {self._task.name}"
            if not outlast_outage(has_retried, waiter=waiter, timeout_s=timeout_s):
                return False
        except DATABASE_ERRORS:
            self.end(RunResult(CeleryState.IGNORED), raised=RunPostponed())
        else:
            self.end(RunResult(CeleryState.RETRIED), raised=None)
        return True

    def end(self, result: RunResult, *, raised: BaseException | None) -> None:
        hit("celery.ran")
        ending = self._ending_after(result, raised)
        if self._relay is None or not self._relay.end(ending):
            save = partial(ClaimedMessages(ending.using).finish, ending)
            outlast_outage(save, waiter=f"The Celery task {self._task.name}")

    def _ending_after(self, result: RunResult, raised: BaseException | None) -> RunEnding:
        task, ending = self._task, self._ending
        if isinstance(raised, RunPostponed):
            is_crash = self.run.is_cut_off
            delay_s = POSTPONE_S * 2 ** min(self.run.crashes, CRASHES_MAX)
            return ending._replace(event=MessageEvent.RERUN, delay_s=delay_s, is_crash=is_crash)
        if isinstance(raised, Reject) and getattr(raised, "requeue", False) and task.acks_late:
            is_acked = self.run.may_postpone and requests.acks_early(task, self._granted)
            return ending._replace(event=MessageEvent.RERUN if is_acked else MessageEvent.REQUEUE)
        if result.error is not None:
            ending = ending._replace(
                error=type(result.error).__name__[:255],
                failure=failed_runs.describe(result.error, task, self._request, ending.id),
            )
        return ending._replace(
            state=result.state,
            is_flushed=bool(task.acks_late) and not has_once(task),
            once_record=self.run.once_record,
        )
