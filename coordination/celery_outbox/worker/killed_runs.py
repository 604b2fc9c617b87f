"""Decides how a run ends whose process has sent no ending."""

from functools import partial
from typing import Any

from coordination.celery_outbox.core.row_header import RowHeader
from coordination.celery_outbox.core.states import CeleryState, LossReason
from coordination.celery_outbox.core.transitions import MessageEvent
from coordination.celery_outbox.run_endings import RunEnding
from coordination.celery_outbox.worker.repository import ClaimRequest, GrantedClaim
from coordination.connections.celery import compat as celery_compat
from coordination.connections.celery.requests import PoolOutcome


def ending_of(
    request: Any, outcome: PoolOutcome, row: RowHeader, claim: ClaimRequest, granted: GrantedClaim
) -> RunEnding | None:
    """Return the ending, or None if a redelivery or the sweeper must settle the row."""
    ending = partial(RunEnding, using=row.using, id=row.id, owner=claim.owner)
    if not outcome.error:
        return None
    if not outcome.is_process_lost:
        return ending(event=MessageEvent.END_KILLED, state=CeleryState.FAILED, error=outcome.error)
    has_succeeded = not outcome.is_requeued and celery_compat.has_stored_success(request)
    # After a success, the rerun of a `@once` task only finishes its record.
    if claim.has_once and granted.has_payload and (outcome.is_requeued or has_succeeded):
        return ending(event=MessageEvent.RERUN, error=LossReason.WORKER.value, is_crash=True)
    if outcome.is_requeued:
        return None
    if has_succeeded:
        return ending(event=MessageEvent.END_KILLED, state=CeleryState.SUCCEEDED)
    error = LossReason.WORKER.value
    return ending(event=MessageEvent.END_KILLED, state=CeleryState.LOST, error=error)
