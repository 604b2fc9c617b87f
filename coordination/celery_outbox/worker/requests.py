"""Reads what the outbox needs from Celery's requests and tasks, and passes a claim to the pool."""

import secrets
from collections.abc import Mapping
from typing import Any, Final

from coordination import conf
from coordination.celery_outbox.core import row_header
from coordination.celery_outbox.core.row_header import HEADER, RowHeader
from coordination.celery_outbox.once.decorator import has_once
from coordination.celery_outbox.sending.interception import covers
from coordination.celery_outbox.worker.repository import ClaimRequest, GrantedClaim
from coordination.connections.celery import bindings as celery_bindings
from coordination.connections.celery import routes as celery_routes
from coordination.connections.celery.messages import FIRST_TRY_HEADER

WORKER_KEY: Final = "concord_worker"
"""The entry with which a worker's main process adds its name to a request."""
GRANT_KEY: Final = "concord_grant"
"""The entry with the claim that the main process has made, or None if it could make none."""
PRIVATE_KEYS: Final = (HEADER, WORKER_KEY, GRANT_KEY, FIRST_TRY_HEADER)
_ACKS_EARLY: Final = "_concord_acks_early"


def row_of(headers: Mapping[str, Any]) -> RowHeader | None:
    """Return the row that a message names, unless that is another project's."""
    row = row_header.decode(headers)
    return row if row is not None and row.node == conf.current().node else None


def claim_for(task: Any, request: Mapping[str, Any], row: RowHeader) -> ClaimRequest:
    """Return a new claim for a delivered message."""
    return ClaimRequest(
        id=row.id,
        copy_id=row.copy_id,
        task_id=str(request["id"])[:255],
        task=task.name[:255],
        retries=int(request.get("retries") or 0),
        owner=secrets.token_hex(16),
        worker=request.get(WORKER_KEY, ""),
        may_rerun=bool(task.acks_late) or has_once(task),
        has_once=has_once(task),
        is_redelivered=bool(task.acks_late)
        and (_is_redelivered(request) or not celery_routes.marks_redeliveries(task.app)),
    )


def grant(request: Any, owner: str, granted: GrantedClaim) -> None:
    """Add a claim to a request. It is plain data, because Celery may copy it to a retry."""
    request.request_dict[GRANT_KEY] = [owner, *granted]


def granted_claim(request: Mapping[str, Any]) -> tuple[str, GrantedClaim] | None:
    """Return the owner and the claim that `grant` has added, if any."""
    if not (entry := request.get(GRANT_KEY)):
        return None
    return entry[0], GrantedClaim(*entry[1:])


def repeat_once_tasks(app: Any) -> None:
    """Keep Celery from failing a killed `@once` task, and from calling its errbacks."""
    for task in app.tasks.values():
        if has_once(task) and covers(task.name):
            vars(task).setdefault(_ACKS_EARLY, not task.acks_late)
            task.acks_late = task.reject_on_worker_lost = True


def acks_early(task: Any, granted: GrantedClaim) -> bool:
    """Return whether a `@once` task needs no late ack, because its row can send it again."""
    return bool(granted.has_payload and getattr(task, _ACKS_EARLY, False))


def _is_redelivered(request: Mapping[str, Any]) -> bool:
    """Return whether the broker has delivered this very copy before."""
    if (request.get("delivery_info") or {}).get("redelivered"):
        return True
    # Native delayed delivery dead-letters a message before its first delivery.
    queues = (str(death.get("queue")) for death in request.get("x-death") or ())
    return not all(map(celery_bindings.is_delay_exchange, queues))
