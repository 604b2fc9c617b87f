"""Sends the Celery messages for tasks that were waiting for a lock (continuations).

A duplicate of any of these messages is harmless.
"""

from functools import partial

from coordination.base.celery_api import routing, sending
from coordination.locks.continuations import repository
from coordination.locks.continuations.runner import run_granted
from coordination.locks.continuations.tables import Continuation
from coordination.locks.continuations.types import ContinuationState


def mark_granted(row: Continuation, token: int) -> None:
    """Record that a waiting Celery task was granted its lock, and send the message to start it."""
    if repository.transition(row, ContinuationState.GRANTED, token=token):
        send(row)


def send(row: Continuation) -> None:
    """Publish the Celery message for a task whose wait has ended, and mark it as sent."""
    publish(row)
    repository.mark_sent(row)


def publish(row: Continuation) -> None:
    """Send the Celery message for a task whose wait for a lock has ended, and await its confirm.

    If the lock was granted, the message starts the task. Otherwise it starts the `on_timeout` task,
    if there is one.
    """
    if row.state == ContinuationState.GRANTED:
        # Use the task object, not its name: Celery applies the task's serializer and
        # CELERY_TASK_ALWAYS_EAGER only in a process that has imported the task.
        sending.confirmed(
            partial(run_granted.apply_async, (row.id, row.attempt), ignore_result=True)
        )
    elif row.on_timeout is not None:
        routing.send_signature(row.decrypted("on_timeout"), task_id=f"{row.id}-timeout")
