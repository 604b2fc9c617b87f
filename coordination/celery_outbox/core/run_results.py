"""Decides whether a run has succeeded, has failed, or only waits.

The row stores this decision as its state. Health and the pages read that, and never the error.
"""

from typing import NamedTuple

from coordination.celery_outbox.core.states import CeleryState


class RunResult(NamedTuple):
    """The state in which a run ends, and the exception that makes it a failure."""

    state: CeleryState
    error: BaseException | None = None


def classify(celery_state: str, error: BaseException | None) -> RunResult:
    """Return the result of a run that Celery has left in this state.

    Args:
        error: The exception that the task has raised. For a retry, the one that has caused it.
    """
    match celery_state:
        case "SUCCESS":
            return RunResult(CeleryState.SUCCEEDED)
        case "IGNORED":
            return RunResult(CeleryState.IGNORED)
        case "RETRY" if error is None:
            return RunResult(CeleryState.POSTPONED)
        case "RETRY":
            return RunResult(CeleryState.RETRIED, error)
        case _:
            return RunResult(CeleryState.FAILED, error)
