"""Ends an attempt whose task has succeeded. A worker records every success through `succeed`."""

from contextlib import suppress
from typing import Any

from django.utils import timezone

from coordination.django_tasks import batched_results, remote_results, results
from coordination.django_tasks.attempt_recorder import AttemptRecorder
from coordination.django_tasks.batch_state import batch_state
from coordination.django_tasks.framework import (
    InvalidTask,
    TaskResult,
    has_own_receivers,
    is_logged,
    task_finished,
)
from coordination.django_tasks.message_body import task_of
from coordination.django_tasks.tables import TaskRow
from coordination.exceptions import DecryptionFailed
from coordination.queues.client.attempt import HandlerAttempt
from coordination.queues.core.attempt_history import AttemptEnding
from coordination.queues.core.retry_rules import is_last_attempt


def succeed(
    attempt: HandlerAttempt,
    recorder: AttemptRecorder,
    row: TaskRow,
    result: TaskResult[..., Any] | None = None,
) -> None:
    """Record that the task has returned `row.value`, and send `task_finished` once.

    `result` is what the task has just run with. Only then may the write wait for the batch's ack.
    Raises UnstorableResult, or during a shutdown the error of an outage.
    """
    state = batch_state(attempt)
    is_batched = result is not None and state is not None and _is_usual(attempt, row)
    if is_batched and _may_wait_for_ack(attempt, row):
        assert state is not None
        assert result is not None
        now = timezone.now()
        state.success = batched_results.success_of(row, now)
        if is_logged(task_finished):
            results.mark_successful(row, now)
            results.copy_outcome(row, result)
            recorder.announce(result)
        return
    was_announced = state is not None and state.success is not None  # and its batch was refused
    is_first = recorder.save_with_others(row) if is_batched else recorder.save_success(row)
    if not is_first or was_announced:
        return
    with suppress(InvalidTask, DecryptionFailed):  # another worker has run the task
        task = task_of(row.call) if result is None else result.task
        recorder.announce(results.to_task_result(row, task))


def _is_usual(attempt: HandlerAttempt, row: TaskRow) -> bool:
    """Return whether the statement of a batch records all that there is to say."""
    return attempt.ending is not AttemptEnding.SKIPPED and remote_results.REPLY_TO not in row.call


def _may_wait_for_ack(attempt: HandlerAttempt, row: TaskRow) -> bool:
    delivery = attempt.delivery
    if row.is_last and not is_last_attempt(delivery.queue.declared, delivery.attempts):
        return False  # this ack may wait, and a crash meanwhile would fail the task for good
    return not has_own_receivers(task_finished)  # which may expect the result to be saved
