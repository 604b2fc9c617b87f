"""The runs of a task that used no attempt. `concord_task_finish` appends them in the same way."""

from collections.abc import Sequence
from typing import Final, NotRequired, TypedDict

FREE_RUNS: Final = "free_runs"
"""The key in a row's `call`. A column would vanish under live workers when a site goes back."""
FREE_RUNS_MAX: Final = 20


class FreeRun(TypedDict):
    """One entry of a row's `free_runs`. It has no text of the task's, so it needs no encryption."""

    number: NotRequired[int]
    """The position among all of the task's free runs, from 1. It is set when the run is saved."""
    attempts: int
    """How many attempts the task had used before."""
    ended_ms: int
    worker: str
    exception: str
    outage: str
    """The alias of the database, store or cache that was down, or ""."""


def with_run(stored: Sequence[FreeRun], run: FreeRun) -> list[FreeRun]:
    """Return the latest free runs, including `run`."""
    numbered: FreeRun = {**run, "number": count(stored) + 1}
    return [*stored, numbered][-FREE_RUNS_MAX:]


def count(stored: Sequence[FreeRun]) -> int:
    """Return the number of free runs, including those that are no longer stored."""
    return stored[-1]["number"] if stored else 0
