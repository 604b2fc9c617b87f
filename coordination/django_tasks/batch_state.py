"""What the consumer's batches have done, and must still do, for one task's result."""

from dataclasses import dataclass

from coordination.django_tasks.batched_results import BatchStart, BatchSuccess
from coordination.django_tasks.core.free_runs import FreeRun
from coordination.queues.client.attempt import HandlerAttempt


@dataclass(slots=True)
class BatchState:
    """The `attachment` of a task's attempt."""

    started: BatchStart | None = None
    has_lost_key: bool = False
    """Whether the batch has deleted the key of this unique task."""
    success: BatchSuccess | None = None
    free_run: FreeRun | None = None


def batch_state(attempt: HandlerAttempt) -> BatchState | None:
    """Return the attempt's state, or None if its results are not written in batches."""
    state: BatchState | None = attempt.attachment
    return state


def is_started_by_batch(attempt: HandlerAttempt) -> bool:
    """Return whether the statement of a whole batch has marked the task as running."""
    state = batch_state(attempt)
    return state is not None and state.started is not None
