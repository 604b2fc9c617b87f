"""Queues a Celery task to run once it is granted a lock (a continuation).

The task is saved as a row, and its request then joins the lock's wait queue.
"""

import json
import logging
from datetime import timedelta
from typing import Any

from celery import Signature
from django.db.models.functions import Now

from coordination import conf
from coordination.base.celery_api import routing
from coordination.connections.django_db.deadlines import translate_connection_errors
from coordination.exceptions import CoordinationError, InvalidArgument
from coordination.kernel import typed_values
from coordination.kernel.reprs import short_repr
from coordination.locks.client.options import LockOptions
from coordination.locks.continuations import dispatch, repository
from coordination.locks.continuations.runner import RUN_TASK_NAME
from coordination.locks.continuations.tables import Continuation, encryption_context
from coordination.locks.continuations.types import ContinuationForm, ContinuationState
from coordination.locks.core.types import Granted
from coordination.locks.stores.backends import lock_store
from coordination.security import encryption

logger = logging.getLogger(__name__)

WAITER_TTL_MS = 15_000
"""How long a task that waits for a lock (a continuation) keeps its place in the wait queue.

The time restarts with each heartbeat that `concord sweep` sends for the task.
"""


def enqueue(
    id_: str,
    name: str,
    *,
    store: str,
    options: LockOptions,
    context: str,
    form: ContinuationForm,
    signature: Signature[Any],
    on_timeout: Signature[Any] | None,
) -> Continuation:
    """Queue a Celery task to run once it is granted the lock, and return its `Continuation` row.

    The call is idempotent for `id_`. Raises InvalidArgument if `id_` was already used with
    different arguments, and StoreUnavailable (not queued) or OutcomeUnknown if the database that
    stores the row does not respond. If only the lock store is unreachable, `concord sweep` requests
    the lock later.
    """
    _require_routable(form, signature, on_timeout)
    wait = None if options.wait_s is None else timedelta(seconds=options.wait_s)
    values = {
        "form": form,
        "store": store,
        "name": name,
        "mode": options.mode,
        "ttl_ms": options.ttl_ms,
        "owner": options.owner or f"{context:.100}",
        "context": context,
        "metadata": options.metadata,
    }
    signatures = {
        "signature": _to_json(signature),
        "on_timeout": None if on_timeout is None else _to_json(on_timeout),
    }
    encrypted = {
        field: encryption.encrypt_json(value, encryption_context(id_, field))
        for field, value in signatures.items()
        if value is not None
    }
    with translate_connection_errors(conf.current().transactions.using):
        row, created = repository.all_rows().get_or_create(
            id=id_,
            defaults={
                **values,
                **encrypted,
                "state": ContinuationState.WAITING,
                "deadline_at": None if wait is None else Now() + wait,
            },
        )
        if not created:
            _check_same_arguments(row, values, signatures)
            return row
        row.refresh_from_db(using=row._state.db)
        _request_lock(row)
    return row


def _require_routable(
    form: ContinuationForm, signature: Signature[Any], on_timeout: Signature[Any] | None
) -> None:
    """Check that the Celery tasks to be sent after the wait for the lock have a queue to go to.

    The check runs at enqueue time because the tasks are sent later, in the background, where an
    error could not reach the caller.
    """
    routing.require_routable({"task": RUN_TASK_NAME}, what="The continuation")
    if form == ContinuationForm.THEN:
        routing.require_routable(signature, what="then")
    if on_timeout is not None:
        routing.require_routable(on_timeout, what="on_timeout")


def _request_lock(row: Continuation) -> None:
    request = row.request()
    try:
        result = lock_store(row.store).acquire(request, waiter_ttl_ms=WAITER_TTL_MS)
    except CoordinationError:
        return  # a scheduler retries with the same request id
    if isinstance(result, Granted):
        try:
            dispatch.mark_granted(row, result.token)
        except CoordinationError as error:
            logger.warning(
                "Could not start continuation %s (a Celery task that was granted its lock); "
                "`concord sweep` will retry: %s",
                row.id,
                error,
            )


def _check_same_arguments(
    row: Continuation, values: dict[str, Any], signatures: dict[str, Any]
) -> None:
    for field, value in values.items():
        if getattr(row, field) != value:
            raise InvalidArgument(
                "This op_id was already used to schedule a task under a lock with a different "
                f"{field}: {short_repr(getattr(row, field))}, not {short_repr(value)}. Use a new "
                "op_id."
            )
    for field, value in signatures.items():
        if encryption.decrypt_json(getattr(row, field), encryption_context(row.id, field)) != value:
            # The error may be logged, so it does not show the task's arguments.
            raise InvalidArgument(
                "This op_id was already used to schedule a task under a lock with a different "
                f"{field}. Use a new op_id."
            )


def _to_json(signature: Signature[Any]) -> Any:
    return json.loads(json.dumps(typed_values.wrap(dict(signature))))
