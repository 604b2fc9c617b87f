"""What the rows show to health. An age is in milliseconds before the database's present."""

from typing import NamedTuple


class RowGroup(NamedTuple):
    """Rows of one queue that need attention."""

    queue: str
    rows: int
    is_capped: bool
    age_ms: int
    tasks: tuple[str, ...]
    """Their names, the most frequent first."""
    error: str
    reason: str = ""
    """The most frequent `SweepReason`."""


class FailedRun(NamedTuple):
    """A run that has failed, whether or not a retry follows."""

    task: str
    task_id: str
    age_ms: int
    error: str
    is_retry: bool
    is_final: bool


class LastRetry(NamedTuple):
    """The retry of a task that has succeeded, or has yet to end."""

    task_id: str
    has_succeeded: bool
    age_ms: int
    """Of its success, or else of the time at which it is due."""


class SuccessfulRuns(NamedTuple):
    """The successes of one name within a second."""

    task: str
    runs: int
    age_ms: int


class QueueWait(NamedTuple):
    """The due messages that no worker has taken from a queue."""

    queue: str
    oldest_ms: int
    newest_ms: int
