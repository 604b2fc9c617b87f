"""What Django's tasks report to health about their schedules and follow-ups."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

FAILING_RUNS: Final = 3
"""This many runs with errors are a problem, even if they are recent or have attempts left."""
OVERDUE_MS: Final = 60_000


@dataclass(frozen=True, slots=True, kw_only=True)
class RunFacts:
    """One run of a periodic task. It counts as FAILED if a newer run has replaced it."""

    status: str
    """A `TaskResultStatus`."""
    age_ms: int
    """How long ago the run ended, or else was enqueued."""
    exception: str
    """The class of the run's last error, if it has had any."""
    was_refused: bool = False
    was_skipped: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class ScheduleFacts:
    """A schedule that is neither paused nor retired."""

    name: str
    backend: str
    overdue_ms: int | None
    """How long ago the next run was due, if it counts as overdue."""
    error: str
    """Why that run could not be enqueued."""
    runs: Sequence[RunFacts]
    """The latest runs, newest first."""


class OverdueFollowUp(NamedTuple):
    """A task that should have been enqueued after another task, or after a group."""

    task: str
    since_ms: int
    follows: str
    group_database: str = ""
    """Empty for a failure handler."""
