"""Records why a run has failed, and prepares the run of a failed task that was sent again."""

import logging
from base64 import b64encode
from collections.abc import Mapping
from typing import Any

from coordination import conf
from coordination.celery_outbox import hidden_arguments, stored_failures
from coordination.celery_outbox.hidden_arguments import CanvasCall
from coordination.celery_outbox.stored_failures import StoredFailure
from coordination.connections.celery import calls as celery_calls
from coordination.connections.celery import results as celery_results
from coordination.security.encryption import for_logging
from coordination.security.quoted_secrets import Secrets
from coordination.security.tracebacks import traceback_text

logger = logging.getLogger(__name__)


def describe(error: BaseException, task: Any, request: Mapping[str, Any], row_id: str) -> str:
    """Return a row's `failure` in Base64, or an empty string if there is none to store."""
    if not conf.current().celery_failed_ttl_ms:
        return ""
    try:
        secrets = _secrets_of(task, request)
        failure = StoredFailure(traceback_text(error, secrets), is_searched=True).without(secrets)
        return b64encode(stored_failures.to_column(failure, row_id)).decode()
    except Exception as cause:  # noqa: BLE001 - the run must end, whatever its objects raise
        logger.warning("The error of a Celery task is not stored: %s", for_logging(cause))
        return ""


def _secrets_of(task: Any, request: Mapping[str, Any]) -> Secrets:
    """Return what is hidden in a call as it was delivered, and as the task has left it."""
    headers = {**request, **(request.get("headers") or {})}  # Celery merges them into the request
    delivered = {**request, **celery_calls.delivered_call(request["id"])}
    substitutes = hidden_arguments.substitutes(request, delivered)
    find_parameters = hidden_arguments.registered_in(task.app)
    texts: set[str] = set()
    for values in (delivered, request):
        options = {**values, "headers": headers}
        call = CanvasCall(task.name, values.get("args"), values.get("kwargs"), options, substitutes)
        texts |= hidden_arguments.find(call, find_parameters).secrets().texts
    return Secrets(texts)


def start_over(task: Any, request: dict[str, Any]) -> None:
    """Remove what the task's earlier failure has left to its result and to its chain."""
    # The chord has counted that failure, and would count this run as another of its parts.
    celery_calls.leave_chord(request)
    ids = [request["id"], *(call.task_id for call in celery_calls.successors(request))]
    try:
        celery_results.forget_failures(task.backend, ids)
    except Exception as error:  # noqa: BLE001 - each backend has errors of its own
        logger.warning("The failed result of %s stays for now: %s", task.name, for_logging(error))
