"""Records why a run has failed, and prepares the run of a failed task that was sent again."""

import logging
from base64 import b64encode
from collections.abc import Mapping
from typing import Any

from coordination import conf
from coordination.celery_outbox import hidden_arguments, stored_failures
from coordination.celery_outbox.hidden_arguments import CanvasCall
from coordination.celery_outbox.stored_failures import StoredFailure
from coordination.connections import celery_calls, celery_results
from coordination.security.encryption import for_logging
from coordination.security.tracebacks import traceback_text

logger = logging.getLogger(__name__)


def describe(error: BaseException, task: Any, request: Mapping[str, Any], row_id: str) -> str:
    """Return a row's `failure` in Base64, or an empty string if there is none to store."""
    if not conf.current().celery_failed_ttl_ms:
        return ""
    try:
        substitutes = hidden_arguments.substitutes(request, request)
        # Celery merges the message's headers into the request.
        options = {**request, "headers": {**request, **(request.get("headers") or {})}}
        call = CanvasCall(
            task.name, request.get("args"), request.get("kwargs"), options, substitutes
        )
        found = hidden_arguments.find(call, hidden_arguments.registered_in(task.app))
        failure = StoredFailure(traceback_text(error), is_searched=True).without(found.secrets())
        return b64encode(stored_failures.to_column(failure, row_id)).decode()
    except Exception as cause:  # noqa: BLE001 - the run must end, whatever its objects raise
        logger.warning("The error of a Celery task is not stored: %s", for_logging(cause))
        return ""


def start_over(task: Any, request: dict[str, Any]) -> None:
    """Remove what the task's earlier failure has left to its result and to its chain."""
    # The chord has counted that failure, and would count this run as another of its parts.
    celery_calls.leave_chord(request)
    ids = [request["id"], *(call.task_id for call in celery_calls.successors(request))]
    try:
        celery_results.forget_failures(task.backend, ids)
    except Exception as error:  # noqa: BLE001 - each backend has errors of its own
        logger.warning("The failed result of %s stays for now: %s", task.name, for_logging(error))
