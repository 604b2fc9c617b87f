"""Enums for continuations: Celery tasks that are queued to run once they are granted a lock.

A migration imports this module, so it must not move.
"""

from enum import StrEnum


class ContinuationForm(StrEnum):
    """How a task that waited for a lock is run, and whether it must release the lock itself."""

    RUN = "run"
    """The worker runs the task, renews the lease while it runs, and releases the lock
    afterwards.
    """
    THEN = "then"
    """The task is sent with the fencing token and must release the lock itself."""


class ContinuationState(StrEnum):
    """The states, in order, of a Celery task that is queued to run once it is granted a lock.

    Each transition is a compare-and-set on the task's `Continuation` row.
    """

    WAITING = "waiting"
    """The task's request is in the lock's wait queue."""
    GRANTED = "granted"
    """The lock is granted, and the message that starts the task is on its way."""
    RUNNING = "running"
    """A worker has started the task. Duplicate messages are ignored."""
    DONE = "done"
    FAILED = "failed"
    """The task raised an exception, or its worker died too many times."""
    TIMED_OUT = "timed_out"
    """The wait timed out before the lock was granted."""
