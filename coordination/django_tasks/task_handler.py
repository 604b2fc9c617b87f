"""Runs the Django task (`django.tasks`) that a queue message describes, and records its result."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from functools import cache, partial
from typing import Any, Final

from coordination import conf
from coordination.connections.database_errors import DATABASE_ERRORS, ErrorKind, classify
from coordination.connections.django_db import tenants
from coordination.django_tasks import (
    attempt_control,
    expiry,
    remote_results,
    results,
    return_values,
    successful_attempts,
)
from coordination.django_tasks.attempt_control import AttemptControl
from coordination.django_tasks.attempt_recorder import AttemptRecorder, UnstorableResult
from coordination.django_tasks.batch_hooks import BatchHooks
from coordination.django_tasks.batch_state import batch_state, is_started_by_batch
from coordination.django_tasks.batched_results import BatchStart
from coordination.django_tasks.core.attempt_rules import (
    ALL_ERRORS,
    ErrorClasses,
    TaskPolicy,
    other_worker_delay_ms,
    retry_delay_ms,
)
from coordination.django_tasks.core.free_runs import FreeRun
from coordination.django_tasks.core.stop_rules import FREE_RESTARTS_MAX
from coordination.django_tasks.errors import TaskCancelled, TaskExpired, TaskInterrupted
from coordination.django_tasks.framework import (
    InvalidTask,
    Task,
    TaskContext,
    TaskResult,
    is_heard,
    task_started,
)
from coordination.django_tasks.heartbeats_and_pruning import ResultMaintainer
from coordination.django_tasks.message_body import (
    ENCODED,
    TENANTS_HEADER,
    TaskCall,
    is_call,
    task_of,
)
from coordination.django_tasks.options import NO_OPTIONS, TaskOptions, options_of
from coordination.django_tasks.ownership import foreign_sender
from coordination.django_tasks.policy import attempt_limit, merge
from coordination.django_tasks.tables import TaskRow
from coordination.django_tasks.unique.starting import (
    error_if_remote,
    postpone_if_held,
    prune_keys_if_due,
)
from coordination.django_tasks.unsuccessful_attempts import (
    TaskFailure,
    UnsuccessfulAttempt,
    return_to_queue,
)
from coordination.kernel.handler_signals import is_rejection
from coordination.queues.api import Delivery
from coordination.queues.client import acknowledgements
from coordination.queues.client.attempt import HandlerAttempt
from coordination.queues.client.exactly_once import (
    RUNNING_ELSEWHERE,
    is_running_elsewhere,
    run_once,
)
from coordination.queues.client.handler_call import call_eagerly, call_handler
from coordination.queues.client.handlers import BOOKKEEPING_S
from coordination.queues.client.postponement import postpone_for
from coordination.queues.core.retry_rules import attempts_of, is_last_attempt
from coordination.queues.stores.expired_leases import log_dead_letters
from coordination.runtime import clock
from coordination.runtime.retry import RetryPace
from coordination.runtime.task_names import running_task
from coordination.security import encryption
from coordination.security.project_identity import HEADER, ProjectIdentity, own_identity
from coordination.security.tracebacks import error_text

logger = logging.getLogger(__name__)

UNKNOWN_TASK_DELAY_S: Final = 60
"""The seconds, multiplied by the attempt number, before retrying a task that cannot be imported.

This applies once the task has waited in vain for another worker.
"""
FOREIGN_TASK_DELAY_S: Final = 10
"""The same for a task of another project, whose own worker may receive the next attempt."""
TAKEN_OVER: Final = "Another attempt or an operator has taken the task over."
BATCH_START_AGE_MAX_S: Final = 10


class TaskHandler(BatchHooks):
    """Runs the task in each delivered message. All threads of a queue share one instance."""

    is_interruptible = True
    limits_attempts = True  # only the task's code has its limit

    def __init__(
        self,
        maintainer: ResultMaintainer,
        accepted_nodes: Sequence[str] = (),
        *,
        atomic: str | None = None,
        retry_on: ErrorClasses | None = None,
    ) -> None:
        """Create a handler that uses `maintainer` to send the heartbeats of running tasks."""
        super().__init__(maintainer, atomic=atomic)
        self._accepted = accepted_nodes
        self._retry_on = retry_on
        self._pace = RetryPace()
        """For the tasks that this worker cannot run."""

    def label(self, delivery: Delivery) -> str:
        return str(delivery.body["task"]).removesuffix(ENCODED) if is_call(delivery.body) else ""

    def after_abort(self, attempt: HandlerAttempt, error: BaseException) -> bool:
        attempt.progress.label = self.label(attempt.delivery)
        # The parent of a child process cannot know whether the task was called.
        self._mark_called(attempt, self._policy(attempt.delivery).max_attempts)
        row = None
        with suppress(*DATABASE_ERRORS):
            row = self._recorder(attempt).running_row()
        return self._handle_error(attempt, row, error, is_aborted=True)

    def __call__(self, attempt: HandlerAttempt) -> None:
        """Run the task in a delivered message.

        The consumer acks the message if this returns and nacks it if this raises, unless this
        method has already rejected, nacked or released the message.
        """
        if not is_call(attempt.delivery.body):
            attempt.delivery.reject(
                error="the message is not a task: it was not published by QueueBackend.enqueue()"
            )
            return
        attempt.progress.label = self.label(attempt.delivery)
        try:
            row = self._start(attempt)
        except DATABASE_ERRORS as error:
            if classify(error) is ErrorKind.BAD_VALUE:
                attempt.delivery.reject(error=error)  # its arguments can never be saved
            else:
                _postpone_unsaved(attempt, error)
            return
        if row is None:
            return
        if row.stop_request is not None:
            stop = TaskFailure(error=TaskCancelled(), stop_request=row.stop_request, has_run=False)
            self._unsuccessful(attempt).fail(row, stop)
            return
        self._control(attempt).reset_progress(row)
        self._run_task(attempt, row)

    def call_task(self, attempt: HandlerAttempt, run: Callable[[], bool], *, what: str) -> bool:
        """Call `run`, which has the task and its transaction. `coordination.testing` wraps this."""
        return call_handler(run, what=what)

    def _recorder(self, attempt: HandlerAttempt) -> AttemptRecorder:
        return AttemptRecorder(attempt, self._maintainer)

    def _control(self, attempt: HandlerAttempt) -> AttemptControl:
        return AttemptControl(attempt, self._maintainer)

    def _unsuccessful(self, attempt: HandlerAttempt) -> UnsuccessfulAttempt:
        return UnsuccessfulAttempt(attempt, self._maintainer, atomic=self.atomic)

    def _start(self, attempt: HandlerAttempt) -> TaskRow | None:
        """Return the task's row, which is marked as running, or None if the task must not run."""
        delivery = attempt.delivery
        receipt = delivery.receipt
        state = batch_state(attempt)
        is_last = is_last_attempt(delivery.queue.declared, delivery.attempts)
        if state is not None and state.started is not None and _is_recent(state.started):
            if state.has_lost_key:
                prune_keys_if_due(self._using)
            row = results.new_row(delivery.id, delivery.body)
            at, worker = state.started
            at = max(at, row.enqueued_at)
            results.mark_started(row, receipt=receipt, is_last=is_last, at=at, worker=worker)
            return row
        if sender := foreign_sender(delivery, using=self._using, accepted=self._accepted):
            _hand_back(attempt, sender, self._pace)
            return None
        if self.atomic and delivery.suspect and is_running_elsewhere(delivery, using=self.atomic):
            attempt.postpone(RUNNING_ELSEWHERE)
            return None
        if delivery.suspect and self._end_after_last_attempt(attempt):
            return None
        if postpone_if_held(attempt, using=self._using):
            return None
        try:
            found = results.start_attempt(
                delivery.id,
                _call_to_store(delivery),
                receipt=receipt,
                is_last=is_last,
                using=self._using,
                may_follow=partial(_may_follow_last_attempt, delivery),
            )
        except results.LastAttemptStarted:
            if not self._end_after_last_attempt(attempt):
                attempt.postpone(TAKEN_OVER)
            return None
        if found is None:
            logger.info("%r has succeeded, or was cancelled or retried; skipping it", delivery)
        elif postpone_if_held(attempt, using=self._using):
            self._unsuccessful(attempt).undo_start(found)
            return None
        return found

    def _end_after_last_attempt(self, attempt: HandlerAttempt) -> bool:
        """End the task and return True, if its last attempt was lost with its worker."""
        delivery = attempt.delivery
        row = results.after_last_attempt(delivery.id, attempt=delivery.attempts, using=self._using)
        if row is None:
            return False
        if row.finished_at is None:
            if row.stop_request is not None:
                return False  # it is cancelled instead of started
            if _has_raised_its_limit(delivery, row):
                return False
        unsuccessful = self._unsuccessful(attempt)
        unsuccessful.fail(row, TaskFailure(error=results.vanished_worker(row), has_run=False))
        if unsuccessful.has_failed and not attempt.progress.has_logged_error:
            log_dead_letters(delivery.queue.name, [delivery.id])
        return True

    def _apply_own_limit(self, attempt: HandlerAttempt, row: TaskRow, limit: int | None) -> bool:
        """Correct the row's `is_last` for the task. Return False if the task must not start."""
        is_last = limit is not None and attempt.delivery.attempts >= limit
        if is_last == row.is_last:
            return True
        # After a crash, only the row tells whether the last attempt had started.
        try:
            if results.confirm_start(row, is_last=is_last, using=self._using):
                return True
            attempt.postpone(TAKEN_OVER)
        except DATABASE_ERRORS as error:
            _postpone_unsaved(attempt, error)
        return False

    def _end_if_expired(self, attempt: HandlerAttempt, row: TaskRow, options: TaskOptions) -> bool:
        is_late = partial(expiry.has_expired, expires_ms=options.expires_ms)
        if len(row.workers) > 1 or not is_late(row):
            return False
        # A batch builds the row from the message, which lacks the runs that were postponed.
        stored = self._recorder(attempt).stored_row() if is_started_by_batch(attempt) else None
        if stored is not None and not is_late(stored):
            return False
        failure = TaskFailure(error=TaskExpired(), stop_request=expiry.REASON, has_run=False)
        self._unsuccessful(attempt).fail(row, failure)
        return True

    def _handle_unknown_task(
        self, attempt: HandlerAttempt, row: TaskRow, error: InvalidTask
    ) -> None:
        delivery = attempt.delivery
        if self._end_if_expired(attempt, row, NO_OPTIONS):
            return
        # The enqueuing process may run newer code than this worker.
        if _leave_to_another_worker(attempt, str(error), self._pace):
            self._unsuccessful(attempt).undo_start(row)
            return
        logger.warning("%r: %s", delivery, error)
        delay_ms = None if row.is_last else UNKNOWN_TASK_DELAY_S * delivery.attempts * 1000
        failure = TaskFailure(error=error, delay_ms=delay_ms)
        self._unsuccessful(attempt).fail_and_report(row, failure)

    def _run_task(self, attempt: HandlerAttempt, row: TaskRow) -> None:
        delivery = attempt.delivery
        if (rejection := error_if_remote(row)) is not None:
            self._recorder(attempt).send_rejection(row, rejection)
            self._unsuccessful(attempt).fail_and_report(row, TaskFailure(error=rejection))
            return
        try:
            task = task_of(delivery.body)
        except InvalidTask as error:
            self._handle_unknown_task(attempt, row, error)
            return
        if self._end_if_expired(attempt, row, options_of(task)):
            return
        limit = attempt_limit(options_of(task), delivery.queue.declared)
        if not self._apply_own_limit(attempt, row, limit):
            self._unsuccessful(attempt).undo_start(row)
            return
        try:
            result = results.to_task_result(row, task)
            run = partial(self._run_or_skip, attempt, row, result, limit)
            has_succeeded = self.call_task(attempt, run, what=f"task {task.module_path}")
        except BaseException as error:
            if attempt.progress.is_timed_out:
                raise
            if isinstance(error, UnstorableResult):  # a retry would return the same
                self._control(attempt).save_progress()
                self._unsuccessful(attempt).fail_and_report(row, TaskFailure(error=error.reason))
            elif self._handle_error(attempt, row, error):
                raise
            return
        if attempt.progress.is_timed_out:
            return
        if has_succeeded:
            self._control(attempt).save_progress()
            self._succeed(attempt, row, result)
        else:
            self._unsuccessful(attempt).undo_start(row)

    def _handle_error(
        self,
        attempt: HandlerAttempt,
        row: TaskRow | None,
        error: BaseException,
        *,
        is_aborted: bool = False,
    ) -> bool:
        """End an attempt that has raised, timed out or crashed. Return whether it has failed."""
        control = self._control(attempt)
        unsuccessful = self._unsuccessful(attempt)
        control.save_progress()
        if (why := control.stop_request()) is not None:
            unsuccessful.fail(row, TaskFailure(error=error, stop_request=why))
        elif row is not None and (cause := self._restart_cause(attempt, row, error)):
            logger.info("%r was interrupted, and will start again: %s", attempt.delivery, cause)
            unsuccessful.put_back(row, _free_run(attempt, row, cause))
        elif (
            row is not None and not is_aborted and postpone_for(attempt, error, atomic=self.atomic)
        ):
            attempt.is_only_start = False  # such a task gets here only by its own `Postpone`
            unsuccessful.undo_start(row, _free_run(attempt, row, error))
        else:
            delay_ms = self._delay_after(attempt, error)
            unsuccessful.fail(row, TaskFailure(error=error, delay_ms=delay_ms))
        return unsuccessful.has_failed

    def _delay_after(self, attempt: HandlerAttempt, error: BaseException) -> int | None:
        """Return the delay before the next attempt, or None if the failure is final."""
        delivery = attempt.delivery
        policy = self._policy(delivery)
        if attempt.may_repeat is None:  # the task was not called, as when a key is missing
            return _retry_delay_ms(delivery, error, replace(policy, retry_on=ALL_ERRORS))
        delay_ms = _retry_delay_ms(delivery, error, policy)
        has_attempts_left = not policy.is_last(delivery.attempts)
        if delay_ms is None and has_attempts_left and policy.is_default and not is_rejection(error):
            _explain_final_failure(self.label(delivery))
        return delay_ms

    def _policy(self, delivery: Delivery) -> TaskPolicy:
        return merge(
            _options_for(delivery),
            delivery.queue.declared,
            retry_on=self._retry_on,
            is_atomic=self.atomic is not None,
        )

    def _mark_called(self, attempt: HandlerAttempt, limit: int | None) -> None:
        """Apply the task's policy from now on, because the attempt may have effects."""
        attempt.is_only_start = limit == 1
        attempt.may_repeat = partial(self._may_repeat, attempt.delivery)

    def _may_repeat(self, delivery: Delivery, error: BaseException) -> bool:
        """Return whether the task may run again, without an attempt, after an outage's error."""
        policy = self._policy(delivery)
        if policy.max_attempts == 1:
            return False
        if self.atomic is not None:
            return True
        return _retry_delay_ms(delivery, error, replace(policy, max_attempts=None)) is not None

    def _restart_cause(
        self, attempt: HandlerAttempt, row: TaskRow, error: BaseException
    ) -> Exception | None:
        """Return the interruption after which a task that was not stopped may start again."""
        if attempt.is_only_start:
            return None
        interruption = attempt.interruption
        if isinstance(interruption.error, TaskInterrupted) and isinstance(error, TaskInterrupted):
            return error
        if not attempt_control.has_provisional_stop(attempt):
            return None
        # An atomic task gets another error if the watcher has ended its session.
        is_affected = self.atomic or interruption.is_delivered or isinstance(error, TaskCancelled)
        restarts = sum(run["exception"] == TaskCancelled.__name__ for run in row.free_runs)
        return interruption.error if is_affected and restarts < FREE_RESTARTS_MAX else None

    def _run_or_skip(
        self, attempt: HandlerAttempt, row: TaskRow, result: TaskResult[..., Any], limit: int | None
    ) -> bool:
        """Run the task and set `row.value`. Return False if it was postponed instead."""
        task = result.task

        def run() -> Any:
            self._mark_called(attempt, limit)
            attempt_control.start_timeout(attempt, task)
            attempt.make_current(task.func)
            if is_heard(task_started):
                task_started.send(sender=type(task.get_backend()), task_result=result)
            call = partial(_call_task, attempt, task, result)
            returned = call_eagerly(call, what=f"task {task.module_path}")
            return return_values.to_stored(returned, task)

        try:
            if self.atomic is not None:
                return self._run_atomically(attempt, row, run, name=task.name)
            row.value = run()
            return True
        finally:
            attempt.restart_timeout(BOOKKEEPING_S)

    def _run_atomically(
        self, attempt: HandlerAttempt, row: TaskRow, run: Callable[[], Any], *, name: str
    ) -> bool:
        assert self.atomic is not None
        has_run = False

        def run_and_save() -> None:
            nonlocal has_run
            has_run = True
            value = run()
            try:
                check = attempt.interruption.check
                if not return_values.save_before_commit(
                    row, value, using=self._using, on_locked=check
                ):
                    return_to_queue(attempt, TAKEN_OVER)
            except DATABASE_ERRORS as error:
                # A lost session may be the task's own doing, so `postpone_for` looks for an outage.
                is_contended = classify(error) in (ErrorKind.CONFLICT, ErrorKind.TIMEOUT)
                if is_contended and not attempt.is_only_start:
                    _postpone_unsaved(attempt, error)
                raise

        has_taken_effect = run_once(attempt, run_and_save, using=self.atomic, name=name)
        if has_taken_effect and not has_run:
            return_values.load(row, using=self._using)
        return has_taken_effect

    def _succeed(self, attempt: HandlerAttempt, row: TaskRow, result: TaskResult[..., Any]) -> None:
        try:
            successful_attempts.succeed(attempt, self._recorder(attempt), row, result)
        except UnstorableResult as error:
            self._unsuccessful(attempt).fail_and_report(row, TaskFailure(error=error.reason))
        except DATABASE_ERRORS as error:  # the worker is shutting down during an outage
            _postpone_unsaved(attempt, error)


def _free_run(attempt: HandlerAttempt, row: TaskRow, error: BaseException) -> FreeRun:
    server = attempt.outage.server if attempt.outage else None
    return FreeRun(
        attempts=len(row.workers) - 1,
        ended_ms=clock.time_ms(),
        worker=row.workers[-1],
        exception=type(error).__name__,
        outage=server.alias if server else "",
    )


def _options_for(delivery: Delivery) -> TaskOptions:
    """Return the own options of a message's task, or none if the task cannot be imported."""
    if is_call(delivery.body):
        with suppress(InvalidTask):
            return options_of(task_of(delivery.body))
    return NO_OPTIONS


def _has_raised_its_limit(delivery: Delivery, row: TaskRow) -> bool:
    """Return whether the row's attempt was the last only by the queue's limit, not the task's."""
    lost = attempts_of(row.receipt)
    if delivery.attempts != lost + 1:
        return False  # ask the code only once, because its import may crash
    limit = attempt_limit(_options_for(delivery), delivery.queue.declared)
    return limit is None or lost < limit


def _may_follow_last_attempt(delivery: Delivery, row: TaskRow) -> bool:
    """Return whether a delivery may start, although the row shows another's last attempt."""
    if delivery.lost or clock.monotonic() >= delivery.trusted_until:
        return False  # the other delivery may be the later one
    if attempts_of(row.receipt) >= delivery.attempts:
        return True  # the message was redriven
    if row.finished_at is not None:
        return False
    return row.stop_request is not None or _has_raised_its_limit(delivery, row)


def _retry_delay_ms(delivery: Delivery, error: BaseException, policy: TaskPolicy) -> int | None:
    uniform = acknowledgements.jitter_of(delivery.receipt)
    decide = partial(retry_delay_ms, attempt=delivery.attempts, error=error, uniform=uniform)
    try:
        return decide(policy)
    except (Exception, SystemExit) as mistake:
        logger.exception(
            "The backoff function of task %s has failed, so its queue's backoff applies.",
            delivery.body["task"],
            exc_info=encryption.for_logging(mistake),
        )
        return decide(replace(policy, backoff_function=None))


@cache  # once for each task and process
def _explain_final_failure(task: str) -> None:
    logger.warning(
        "Task %s is not retried after an error, because no option asks for that. If it is safe to "
        "repeat, put @task_options(max_attempts=5) above its @task, or set 'MAX_ATTEMPTS': 5 in "
        "the backend's OPTIONS.",
        task,
    )


def _postpone_unsaved(attempt: HandlerAttempt, error: BaseException) -> None:
    return_to_queue(attempt, f"The task's result cannot be saved: {error_text(error)}")


def _call_to_store(delivery: Delivery) -> TaskCall:
    """Return the call for a row that is missing, which it is if the sender has another database."""
    call: TaskCall = delivery.body
    if delivery.queue.store.database is not None:
        return call
    sender = ProjectIdentity.read(delivery.headers.get(HEADER))
    if not sender.node or sender.shares_database(own_identity()):
        return call
    return {**call, remote_results.REPLY_TO: remote_results.queue_name(sender)}


def _leave_to_another_worker(attempt: HandlerAttempt, reason: str, pace: RetryPace) -> bool:
    """Postpone a task that this worker cannot run. Return False if it has waited for too long."""
    due_s = attempt.delivery.published_at.timestamp()
    with suppress(TypeError, ValueError):  # no `run_after`, or not one that `enqueue` wrote
        due_s = max(due_s, datetime.fromisoformat(attempt.delivery.body["run_after"]).timestamp())
    delay_ms = other_worker_delay_ms(time.time() - due_s)
    if delay_ms is not None:
        attempt.postpone(reason, delay_ms=delay_ms + round(pace.next_extra_s() * 1000))
    return delay_ms is not None


def _is_recent(started: BatchStart) -> bool:
    """Return False if the worker has stalled so long that the task may have been cancelled."""
    return time.time() - started.at.timestamp() < BATCH_START_AGE_MAX_S


def _hand_back(attempt: HandlerAttempt, sender: str, pace: RetryPace) -> None:
    """Leave a task to its own project. If that never receives it, it becomes a dead letter."""
    error = (
        f"node {conf.current().node!r} did not run this task, because another project enqueued it: "
        f"{sender}. Give each project its own store or PREFIX, or list the sender in the option "
        "ACCEPT_FROM in TASKS."
    )
    if _leave_to_another_worker(attempt, error, pace):
        return
    logger.warning("%r: %s", attempt.delivery, error)
    attempt.delivery.nack(delay=FOREIGN_TASK_DELAY_S * attempt.delivery.attempts, error=error)


def _call_task(attempt: HandlerAttempt, task: Task[..., Any], result: TaskResult[..., Any]) -> Any:
    schemas = attempt.delivery.headers.get(TENANTS_HEADER)
    context = [TaskContext(task_result=result)] if task.takes_context else []
    active = tenants.resolve(schemas) if schemas else tenants.current()
    with tenants.activated(active), running_task(task.module_path):
        return attempt_control.call_task(attempt, task, *context, *result.args, **result.kwargs)
