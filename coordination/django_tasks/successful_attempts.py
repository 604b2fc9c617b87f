"""Ends an attempt whose task has succeeded. A worker records every success through `succeed`."""

import json
from contextlib import suppress
from typing import Any, Final

from coordination.django_tasks import batched_results, remote_results, results
from coordination.django_tasks.attempt_recorder import AttemptRecorder
from coordination.django_tasks.batch_state import batch_state
from coordination.django_tasks.framework import (
    InvalidTask,
    TaskResult,
    has_own_receivers,
    task_finished,
)
from coordination.django_tasks.message_body import task_of
from coordination.django_tasks.tables import TaskRow
from coordination.exceptions import DecryptionFailed
from coordination.queues.client.attempt import HandlerAttempt
from coordination.queues.core.attempt_history import AttemptEnding
from coordination.queues.core.retry_rules import is_last_attempt

BATCHED_VALUE_CHARS_MAX: Final = 4_000
"""A task with a larger return value saves its result by itself, which keeps a batch small."""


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
    if result is not None and state is not None and _may_save_with_batch(attempt, row):
        results.mark_successful(row)
        state.success = batched_results.success_of(row)
        results.copy_outcome(row, result)
        recorder.announce(result)
        return
    was_announced = state is not None and state.success is not None  # and its batch was refused
    if not recorder.save_success(row) or was_announced:
        return
    with suppress(InvalidTask, DecryptionFailed):  # another worker has run the task
        task = task_of(row.call) if result is None else result.task
        recorder.announce(results.to_task_result(row, task))


def _may_save_with_batch(attempt: HandlerAttempt, row: TaskRow) -> bool:
    delivery = attempt.delivery
    if attempt.ending is AttemptEnding.SKIPPED:
        return False
    if row.is_last and not is_last_attempt(delivery.queue.declared, delivery.attempts):
        return False  # this ack may wait, and a crash meanwhile would fail the task for good
    if row.value is not None and len(json.dumps(row.value)) > BATCHED_VALUE_CHARS_MAX:
        return False
    # A receiver of the project may expect the result to be saved.
    return remote_results.REPLY_TO not in row.call and not has_own_receivers(task_finished)
