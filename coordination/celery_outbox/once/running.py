"""Runs a `@once` function until one attempt has ended, despite duplicates and outages."""

import logging
import math
import time
from collections.abc import Callable
from contextlib import suppress
from functools import cache, partial
from typing import Any, Final

import django.db
from celery import current_task
from django.db import connections, transaction

from coordination.celery_outbox import queue_workers
from coordination.celery_outbox.core.derived_ids import name_callbacks
from coordination.celery_outbox.core.loss_rules import LEASE_US
from coordination.celery_outbox.core.states import CRASHES_MAX
from coordination.celery_outbox.message_runs import (
    MessageRun,
    OnceRecord,
    RunPostponed,
    current_run,
)
from coordination.celery_outbox.once import retention
from coordination.celery_outbox.once.attempts import OnceAttempt, is_running
from coordination.celery_outbox.once.record_keys import OnceKeys, keys_of
from coordination.celery_outbox.once.results import OnceOutcome
from coordination.connections.celery import compat as celery_compat
from coordination.connections.database_errors import (
    DATABASE_ERRORS,
    ErrorKind,
    classify,
    driver_error,
    is_outage,
    is_transient,
)
from coordination.connections.database_waits import outlast_outage
from coordination.connections.django_db import database
from coordination.connections.django_db.lifecycle import reconnect_after
from coordination.connections.error_origins import has_unknown_outcome
from coordination.exceptions import InvalidArgument
from coordination.kernel.callables import layers
from coordination.queues.inbox import repository
from coordination.queues.inbox.repository import Claim
from coordination.runtime import clock
from coordination.security.encryption import for_logging

logger = logging.getLogger(__name__)

BUSY_PAUSE_S: Final = 0.1
STALE_CHECK_S: Final = 3.0
OUTAGES_MAX: Final = 5
"""How often the function runs again after it has lost its database."""
READ_ONLY_TIMEOUT_S: Final = 30.0
"""How long a task waits for a read-only database. A failover ends, but a standby stays one."""
STALE_CONNECTION_S: Final = 1.0
"""A first attempt that fails sooner may only have found a connection that the server had closed."""


def run(wrapper: Callable[..., Any], call: Callable[[], Any], *, using: str) -> Any:
    """Return `call()`, or its earlier result if `wrapper` is the function of the current task."""
    if using not in connections.settings:
        raise InvalidArgument(f"@once(using={using!r}) must name an alias in DATABASES.")
    keys = _keys_of_current_task(wrapper)
    if keys is None or is_running(keys):
        with transaction.atomic(using=using):
            return call()
    return _OnceRun(keys, call, using).run().deliver()


def _keys_of_current_task(wrapper: Callable[..., Any]) -> OnceKeys | None:
    task: Any = current_task
    if not task or task.request.called_directly or not task.request.id:
        return None
    if not any(layer is wrapper for layer in layers(task.run, decorators=True)):
        _warn_of_helper(wrapper.__qualname__, task.name)
        return None
    request = task.request
    # A replacement has the task's id, and so has each step of an eager chain.
    steps = celery_compat.eager_chain_steps(request.id) if request.is_eager else []
    scope = f"celery {task.name} {request.replaced_task_nesting or 0} {steps}"
    return keys_of(scope, str(request.id))


@cache
def _warn_of_helper(function: str, task: str) -> None:
    logger.warning(
        "@once only makes %s atomic, because that is not the function of the running task %s. Put "
        "@once under the task's decorator, and use functools.wraps in any decorator between them.",
        function,
        task,
    )


class _OnceRun:
    def __init__(self, keys: OnceKeys, call: Callable[[], Any], using: str) -> None:
        task: Any = current_task
        self._using = using
        self._name, self._request = task.name, task.request
        self._is_in_worker = not self._request.is_eager and not database.in_transaction(using)
        self._run = (current_run.get() if self._is_in_worker else None) or MessageRun()
        self._new_attempt = partial(OnceAttempt, keys, call, task=task, run=self._run, using=using)
        self._attempt = self._new_attempt()
        self._starts = 0
        self._read_only_since = math.inf
        self._began_at = self._checked_at = clock.monotonic()

    def run(self) -> OnceOutcome:
        name_callbacks(self._request.callbacks, self._attempt.keys.shared.hex)
        run_attempt = self._try_or_postpone if self._run.may_postpone else self._try_or_wait
        while run_attempt() is Claim.BUSY:
            self._wait_for_other_run()
        if not (self._request.is_eager or self._attempt.has_retried):
            retention.shorten_after_task(self._request, OnceRecord(self._using, self._attempt.key))
        return self._attempt.outcome

    def _try(self) -> Claim | None:
        attempt = self._attempt = self._new_attempt()
        try:
            attempt.run()
        except Exception as error:
            is_retry_sent = attempt.raised_retry or (attempt.has_retried and attempt.has_ended)
            if is_retry_sent and isinstance(error, DATABASE_ERRORS):
                # Only the rollback has failed. The task must not fail beside its retry.
                reconnect_after(error, using=self._using)
                if attempt.raised_retry is not None:
                    raise attempt.raised_retry from None
                return attempt.claim
            if not (self._is_in_worker and attempt.is_committed):
                self._starts += attempt.has_started
                raise
            shown = for_logging(error)
            logger.error("An on_commit hook of %s has failed.", self._name, exc_info=shown)  # noqa: TRY400
        return attempt.claim

    def _try_or_postpone(self, *, may_reconnect: bool = True) -> Claim | None:
        """Leave an outage to the outbox, because a wait would count against the time limit."""
        began_at = clock.monotonic()
        try:
            return self._try()
        except Exception as error:
            if not self._is_cut_off(error):
                raise
            self._reset_after(error)
            has_started = self._attempt.has_started
            # A database may be read-only for good, so those tries count too.
            is_counted = has_started or classify(error) is ErrorKind.READ_ONLY
            is_last = is_counted and self._run.crashes + 1 >= CRASHES_MAX
            if is_last and not self._attempt.wants_commit:  # only a rerun can find a lost commit
                raise
            may_be_stale = is_outage(error) and clock.monotonic() < began_at + STALE_CONNECTION_S
            if has_started or not (may_reconnect and may_be_stale):
                shown = for_logging(error)
                logger.warning(
                    "The Celery task %s is postponed, because its database has failed: %s",
                    self._name,
                    shown,
                )
                self._run.is_cut_off = is_counted
                raise RunPostponed("The task's database is unavailable.") from None
        return self._try_or_postpone(may_reconnect=False)

    def _try_or_wait(self) -> Claim | None:
        return outlast_outage(
            self._try,
            waiter=f"The Celery task {self._name}",
            may_repeat=self._may_wait,
            on_failure=self._reset_after,
            mask=for_logging,
        )

    def _may_wait(self, error: Exception) -> bool:
        now = clock.monotonic()
        is_read_only = classify(error) is ErrorKind.READ_ONLY
        self._read_only_since = min(self._read_only_since, now) if is_read_only else math.inf
        if now - self._read_only_since > READ_ONLY_TIMEOUT_S:
            return False
        return self._starts <= OUTAGES_MAX and self._is_cut_off(error)

    def _is_cut_off(self, error: Exception) -> bool:
        """Return whether the database has cut the attempt off. The record tells what it did."""
        attempt = self._attempt
        if not self._is_in_worker or attempt.has_retried:
            return False
        if not attempt.has_started:
            return is_transient(error)
        if attempt.wants_commit and has_unknown_outcome(error):
            return True
        is_drivers = isinstance(error, django.db.Error) and driver_error(error) is not error
        return is_drivers and is_outage(error)

    def _reset_after(self, error: Exception) -> None:
        self._run.continuations.clear()
        for connection in connections.all(initialized_only=True):
            reconnect_after(error, using=connection.alias)

    def _wait_for_other_run(self) -> None:
        """Pause, and end the open transaction of an earlier run whose worker is gone."""
        time.sleep(BUSY_PAUSE_S)
        now, worker = clock.monotonic(), self._run.previous_worker
        if not worker or now < self._checked_at + STALE_CHECK_S:
            return
        self._checked_at = now
        with suppress(*DATABASE_ERRORS):
            if queue_workers.silence_us(worker) > 2 * LEASE_US:
                age_ms = round((now - self._began_at) * 1000)
                repository.end_attempt(self._attempt.key, older_than_ms=age_ms, using=self._using)
