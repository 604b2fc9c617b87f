"""Runs a `@once` function in one transaction with its inbox record."""

import logging
import time
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass
from functools import cache, partial
from typing import Any, Final
from uuid import UUID

import django.db
from celery import current_task, signals
from celery.exceptions import Ignore, Retry
from django.core.exceptions import ImproperlyConfigured
from django.db import connections, transaction

from coordination.celery_outbox import queue_workers
from coordination.celery_outbox.core.derived_ids import name_callbacks
from coordination.celery_outbox.core.loss_rules import LEASE_US
from coordination.celery_outbox.core.states import CRASHES_MAX
from coordination.celery_outbox.message_runs import MessageRun, current_run
from coordination.celery_outbox.once import results, retention
from coordination.celery_outbox.once.results import OnceOutcome
from coordination.celery_outbox.outages import LOG_EVERY, PAUSE_S
from coordination.celery_outbox.row_sql import TABLE
from coordination.celery_outbox.sending import transactions
from coordination.connections import celery_compat
from coordination.connections.database_errors import (
    DATABASE_ERRORS,
    driver_error,
    is_outage,
    is_transient,
)
from coordination.connections.django_db import atomic_blocks, database, transaction_events
from coordination.connections.django_db.introspection import has_table
from coordination.connections.django_db.lifecycle import reconnect_after
from coordination.connections.error_origins import has_unknown_outcome
from coordination.exceptions import HandlerCrashed, InvalidArgument
from coordination.failpoints import hit
from coordination.kernel.callables import layers
from coordination.queues.inbox import repository
from coordination.queues.inbox.repository import Claim
from coordination.routers import migrate_advice
from coordination.runtime import clock
from coordination.security.encryption import for_logging

logger = logging.getLogger(__name__)

BUSY_PAUSE_S: Final = 0.1
STALE_CHECK_S: Final = 3.0
OUTAGES_MAX: Final = 5
"""How often the function runs again after it has lost its database."""


@dataclass(slots=True)
class _OnceAttempt:
    """How far one transaction has come."""

    key: UUID
    task_id: str
    retries: int
    has_started: bool = False
    has_retried: bool = False
    outcome: OnceOutcome | None = None
    is_committed: bool = False


_attempts: Final = ContextVar[tuple[_OnceAttempt, ...]]("concord_once_attempts", default=())


def run(wrapper: Callable[..., Any], call: Callable[[], Any], *, using: str) -> Any:
    """Return `call()`, or its earlier result if `wrapper` is the function of the current task."""
    if using not in connections.settings:
        raise InvalidArgument(f"@once(using={using!r}) must name an alias in DATABASES.")
    key = _key_of_current_task(wrapper)
    if key is None or any(attempt.key == key for attempt in _attempts.get()):
        with transaction.atomic(using=using):
            return call()
    return _OnceRun(key, call, using).run().deliver()


def _key_of_current_task(wrapper: Callable[..., Any]) -> UUID | None:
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
    return repository.key_of(scope, str(request.id))


def _require_inbox(using: str) -> None:
    if not has_table(using, TABLE):  # which came with the inbox's column for results
        raise ImproperlyConfigured(
            f"@once keeps its records in database {using!r}, which lacks Concord's current "
            f"tables. {migrate_advice(using)}"
        )


@cache
def _warn_of_helper(function: str, task: str) -> None:
    logger.warning(
        "@once only makes %s atomic, because that is not the function of the running task %s. Put "
        "@once under the task's decorator, and use functools.wraps in any decorator between them.",
        function,
        task,
    )


@signals.before_task_publish.connect(dispatch_uid=__name__)
def _notice_retry(headers: Any = None, **_: Any) -> None:
    """Notice `retry(throw=False)`, after which a committed record would cancel the retry."""
    for attempt in _attempts.get():
        is_same_task = headers and headers.get("id") == attempt.task_id
        if is_same_task and (headers.get("retries") or 0) > attempt.retries:
            attempt.has_retried = True


class _OnceRun:
    def __init__(self, key: UUID, call: Callable[[], Any], using: str) -> None:
        task: Any = current_task
        self._key, self._call, self._using = key, call, using
        self._name, self._app, self._request = task.name, task.app, task.request
        self._is_in_worker = not self._request.is_eager and not database.in_transaction(using)
        self._run = (current_run.get() if self._is_in_worker else None) or MessageRun()
        self._began_at = self._checked_at = clock.monotonic()

    def run(self) -> OnceOutcome:
        if self._is_in_worker:
            retention.step_if_due(self._using)
        name_callbacks(self._request.callbacks, self._key.hex)
        failures = starts = 0
        while True:
            attempt = _OnceAttempt(self._key, self._request.id, self._request.retries or 0)
            try:
                outcome = self._try(attempt)
            except Exception as error:
                if attempt.is_committed and attempt.outcome is not None:
                    shown = for_logging(error)
                    logger.error("An on_commit hook of %s has failed.", self._name, exc_info=shown)  # noqa: TRY400
                    return self._finish(attempt, attempt.outcome)
                starts += attempt.has_started
                if starts > OUTAGES_MAX or not self._may_repeat(attempt, error):
                    raise
                self._outlast(error, is_logged=failures % LOG_EVERY == 0)
                failures += 1
            else:
                if outcome is not None:
                    return self._finish(attempt, outcome)
                self._wait_for_other_run()

    def _try(self, attempt: _OnceAttempt) -> OnceOutcome | None:
        """Run the function unless it has committed. Return None while another run is at work."""
        key, using = self._key, self._using
        _require_inbox(using)
        with transaction.atomic(using=using):
            claim = repository.claim(key, published_us=0, replaces_us=-1, using=using)
            if claim is not Claim.NEW:
                return (
                    results.load(key, app=self._app, using=using) if claim is Claim.DONE else None
                )
            if self._run.crashes >= CRASHES_MAX:
                raise HandlerCrashed(
                    f"The process of the task {self._name} has died {self._run.crashes} times, so "
                    "it is not started again. Check the worker's memory and its log."
                )
            if self._is_in_worker:
                transaction.on_commit(partial(setattr, attempt, "is_committed", True), using=using)
            outcome = self._call_function(attempt)
            if attempt.has_retried:
                transaction.set_rollback(True, using=using)
                return outcome
            self._prepare_commit(outcome)
            attempt.outcome = outcome
            hit("celery.once.before")
        hit("celery.once.after")
        return outcome

    def _call_function(self, attempt: _OnceAttempt) -> OnceOutcome:
        if (group := transaction_events.group_of(connections[self._using])) is not None:
            group.set_name(self._name)
            group.call_on_join(partial(repository.mark_attempt, self._key))
        attempt.has_started = True
        token = _attempts.set((*_attempts.get(), attempt))
        try:
            value = self._call()
        except Ignore as ignore:
            return OnceOutcome(ignore=ignore)
        finally:
            _attempts.reset(token)
        attempt.has_retried |= isinstance(value, Retry)
        return OnceOutcome(value)

    def _prepare_commit(self, outcome: OnceOutcome) -> None:
        connection = connections[self._using]
        group = transaction_events.group_of(connection)
        if not (atomic_blocks.can_commit(connection) if group is None else group.can_commit()):
            raise transaction.TransactionManagementError(
                f"The task {self._name} returned, but its transaction on {self._using!r} was "
                "rolled back. Catch a database error only around an inner atomic() block."
            )
        results.save(self._key, outcome, app=self._app, using=self._using)
        # A replacement commits with the record, because a duplicate would not send it.
        waiting = self._run.continuations
        waiting[:] = [task for task in waiting if not transactions.save(task, self._using)]

    def _may_repeat(self, attempt: _OnceAttempt, error: Exception) -> bool:
        """Return whether the database has cut the attempt off. The record tells what it did."""
        if not self._is_in_worker or attempt.has_retried:
            return False
        if not attempt.has_started:
            return is_transient(error)
        if attempt.outcome is not None and has_unknown_outcome(error):
            return True
        is_drivers = isinstance(error, django.db.Error) and driver_error(error) is not error
        return is_drivers and is_outage(error)

    def _outlast(self, error: Exception, *, is_logged: bool) -> None:
        if is_logged:
            shown = for_logging(error)
            logger.warning("The Celery task %s waits for the database: %s", self._name, shown)
        self._run.continuations.clear()
        for connection in connections.all(initialized_only=True):
            reconnect_after(error, using=connection.alias)
        time.sleep(PAUSE_S)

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
                repository.end_attempt(self._key, older_than_ms=age_ms, using=self._using)

    def _finish(self, attempt: _OnceAttempt, outcome: OnceOutcome) -> OnceOutcome:
        if self._is_in_worker and not attempt.has_retried:
            retention.shorten_after_task(self._request, self._key, using=self._using)
        return outcome
