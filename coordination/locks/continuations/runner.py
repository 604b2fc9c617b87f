"""Runs a Celery task that was waiting for a lock (a continuation) once the lock is granted.

The task runs once, and the lock is then released.
"""

import inspect
import logging
import time
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

from celery import Signature, current_app
from celery.exceptions import Retry, TaskPredicate
from django.db import connections

from coordination import conf
from coordination.base.celery_api import routing
from coordination.base.celery_api.json_tasks import internal_task
from coordination.base.celery_api.worker_jobs import run_job
from coordination.connections.django_db.deadlines import translate_connection_errors
from coordination.exceptions import (
    CoordinationError,
    DecryptionFailed,
    InvalidArgument,
    OutcomeUnknown,
    StoreUnavailable,
)
from coordination.locks.client import explicit_calls
from coordination.locks.client.grant import Grant
from coordination.locks.client.lease_renewal import lease_renewer
from coordination.locks.client.options import grace_for
from coordination.locks.client.scopes import guarding, release_after_commit
from coordination.locks.continuations import repository
from coordination.locks.continuations.tables import Continuation
from coordination.locks.continuations.types import ContinuationForm, ContinuationState
from coordination.locks.core.types import AcquiredLease
from coordination.locks.stores.backends import lock_store
from coordination.runtime import clock
from coordination.runtime.attempt_context import attempt_in_worker
from coordination.runtime.retry import pause_ms
from coordination.security import encryption
from coordination.security.failures import capture
from coordination.security.tracebacks import error_text

logger = logging.getLogger(__name__)

RUN_TASK_NAME = "coordination.lock.run_granted"
TOKEN_HEADER = "concord_token"  # noqa: S105
"""The key in `self.request.headers` under which the task finds its fencing token."""

RECORD_TIMEOUT_S = 60.0
"""How long a worker keeps retrying to save that a continuation's task has finished.

If that is never saved, the task runs again.
"""


@internal_task(RUN_TASK_NAME)
def run_granted(continuation: str, attempt: int) -> str:
    """Run a task that was waiting for a lock (a continuation) and has now been granted it.

    A duplicate Celery message for the same attempt does nothing.
    """
    return run_job(current_app.tasks[RUN_TASK_NAME].request, partial(run, continuation, attempt))


def run(id_: str, attempt: int) -> str:
    """Run the task that was granted its lock, and return a short text that says what happened.

    Does nothing if a duplicate Celery message already started the task. Exceptions from the task
    propagate.
    """
    row = (
        repository.all_rows()
        .filter(id=id_, attempt=attempt, state=ContinuationState.GRANTED)
        .first()
    )
    if row is None:
        return "begun before"
    try:
        payload = row.decrypted("signature")
        grant = _renew_grant(row)
    except DecryptionFailed as error:
        _postpone(row, error)
        return "later"
    except CoordinationError as error:
        logger.warning(
            "Could not start continuation %s (a task that waited for a lock); will retry: %s",
            id_,
            error,
        )
        repository.mark_unsent(row)
        return "later"
    if grant is None:
        repository.requeue(row, "the lease expired before a worker started the task")
        return "lost"
    if not repository.transition(row, ContinuationState.RUNNING):
        lease_renewer.stop_renewing(grant)
        return "begun before"
    if row.form == ContinuationForm.THEN:
        return _send_then_task(row, payload, grant)
    return _run_here(row, payload, grant)


def _postpone(row: Continuation, error: DecryptionFailed) -> None:
    """Schedule a retry of a task that could not be decrypted, and release its lock meanwhile."""
    logger.warning("Could not start continuation %s; will retry: %s", row.id, error)
    request = row.request()
    if repository.postpone(row, f"DecryptionFailed: {error}"):
        with suppress(CoordinationError):  # the lease expires instead
            lock_store(row.store).release(request)


def _renew_grant(row: Continuation) -> Grant | None:
    """Renew the lease of the lock that was granted to a task, and keep renewing it.

    Return the task's grant, or None if the lease was already lost.
    """
    store, request = lock_store(row.store), row.request()
    if row.form != ContinuationForm.THEN:  # whose grant goes on to another process
        request = replace(request, grace_ms=grace_for(request.ttl_ms))
    sent_at = clock.monotonic()
    (held,) = store.renew([request])
    if isinstance(held, CoordinationError):
        raise held
    if held is None:
        return None
    grant = Grant(
        request,
        AcquiredLease(held, sent_at),
        store=store,
        waited=0.0,
        max_hold_ms=None,
        renewals=lease_renewer,
        releaser=explicit_calls,
    )
    lease_renewer.start_renewing(grant)
    return grant


def _send_then_task(row: Continuation, payload: dict[str, Any], grant: Grant) -> str:
    lease_renewer.stop_renewing(grant)
    headers: Any = {TOKEN_HEADER: grant.token, "concord_grant": grant.request.id}
    routing.send_signature(payload, task_id=row.id, headers=headers)
    _record_result(row, ContinuationState.DONE, told=True)
    return "sent"


@attempt_in_worker
def _run_here(row: Continuation, payload: dict[str, Any], grant: Grant) -> str:
    signature = Signature.from_dict(payload)
    try:
        _call(signature, row, grant)
    except BaseException as error:
        capture(error, row.failure_site(str(signature.task)), log=logger)
        shown = encryption.for_logging(error)
        text = error_text(error) if shown is error else str(shown)
        _record_result(row, ContinuationState.FAILED, error=text[:500])
        if shown is error or not isinstance(error, Exception) or isinstance(error, TaskPredicate):
            raise
        raise shown from None  # Celery logs the exception
    else:
        _record_result(row, ContinuationState.DONE, told=True)
    finally:
        # Release only after the result is recorded. A scheduler restarts any continuation that is
        # marked as running but does not hold its lock.
        _release(grant)
    return "done"


def _record_result(row: Continuation, state: ContinuationState, **changes: Any) -> None:
    """Save the final state of a task that ran under a lock, retrying on connection errors.

    Retries are needed because the database connection may have dropped while the task ran.
    """
    using, failures = conf.current().transactions.using, 0
    until = clock.monotonic() + RECORD_TIMEOUT_S
    while True:
        try:
            with translate_connection_errors(using):
                repository.transition(row, state, **changes)
        except (StoreUnavailable, OutcomeUnknown) as error:
            if clock.monotonic() >= until:
                raise
            failures += 1
            logger.info(
                "Could not record the result of continuation %s (a task that ran under a lock); "
                "will retry: %s",
                row.id,
                error,
            )
            connections[using].close_if_unusable_or_obsolete()
            time.sleep(pause_ms(failures, base_ms=50, cap_ms=2_000) / 1000)
        else:
            return


def _call(signature: Signature[Any], row: Continuation, grant: Grant) -> None:
    task: Any = current_app.tasks[str(signature.task)]
    args, kwargs = list(signature.args or ()), dict(signature.kwargs or {})
    task.push_request(
        id=row.id,
        args=args,
        kwargs=kwargs,
        headers={TOKEN_HEADER: grant.token},
        called_directly=True,  # so that `retry()` sends no message, which would run unlocked
        retries=0,
    )
    try:
        with guarding(grant):
            result = task.run(*args, **kwargs)
    except Retry as error:
        raise InvalidArgument(
            f"{task.name} called retry() under run_locked, but the retry would run without the "
            "lock. Call run_locked again instead."
        ) from error
    finally:
        task.pop_request()
    if inspect.iscoroutine(result) or inspect.isgenerator(result):
        result.close()
        raise InvalidArgument(
            f"{task.name} returned a {type(result).__name__}, so its body has not run. Give "
            "run_locked a task that is a plain function."
        )


def _release(grant: Grant) -> None:
    try:
        release_after_commit(grant)
    except CoordinationError as error:
        logger.warning("Could not release %r after its task finished: %s", grant, error)
