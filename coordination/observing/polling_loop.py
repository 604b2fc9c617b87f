"""A polling loop that runs quickly while there is work, slowly when idle, and survives outages."""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from threading import Event as Flag

import django.db
from django.db import connections

from coordination.connections.django_db.database import StatementError
from coordination.connections.django_db.deadlines import statement_deadlines
from coordination.connections.django_db.lifecycle import return_pooled_connections
from coordination.exceptions import CoordinationError
from coordination.observing.cursors import CursorMoved
from coordination.runtime import clock
from coordination.runtime.retry import pause_ms

logger = logging.getLogger(__name__)

LOST_RACE_PAUSE_S = 0.5
"""Seconds that the loop pauses after another process committed the same batch of events first.

The loop learns of that from `CursorMoved`.
"""
IDLE_FACTOR = 1.3
BACKOFF_BASE_MS, BACKOFF_CAP_MS = 100, 3_000
OUTAGE_ERRORS = (CoordinationError, StatementError, django.db.Error)
"""The errors that an outage causes. Any other error is a bug and is logged with its traceback."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PollIntervals:
    """The seconds that a polling loop pauses between steps.

    The pause is `busy_s` after a step that found work, and grows to `idle_s` while there is none.
    """

    busy_s: float
    idle_s: float

    def after_idle_step(self, last_pause_s: float) -> float:
        """Return the longer pause that follows a step that found no work, at most `idle_s`.

        If both `busy_s` and the last pause are 0, return `idle_s` at once.
        """
        return min(self.idle_s, max(self.busy_s, last_pause_s) * IDLE_FACTOR or self.idle_s)


def run_loop(
    name: str,
    step: Callable[[], int],
    *,
    intervals: PollIntervals,
    stop: Flag,
    periodic: Callable[[], object] | None = None,
    periodic_every_s: float = 1.0,
    is_behind: Callable[[], bool] | None = None,
) -> None:
    """Call `step` repeatedly until `stop` is set. Log errors and retry with exponential backoff.

    Args:
        step: does one batch of work and returns how many items it processed.
        periodic: called about every `periodic_every_s` seconds, whether or not there is work.
        is_behind: returns whether the last step left work undone. The loop then does not pause.
    """
    failures, periodic_due_at, pause_s = 0, 0.0, 0.0
    while not stop.is_set():
        try:
            with statement_deadlines():
                try:
                    done: int | None = step()
                except CursorMoved:
                    done = None
                if periodic is not None and clock.monotonic() >= periodic_due_at:
                    periodic()
                    periodic_due_at = clock.monotonic() + periodic_every_s
            failures = 0
            if done is None:
                pause_s = LOST_RACE_PAUSE_S
            elif is_behind is not None and is_behind():
                pause_s = 0.0
            else:
                pause_s = intervals.busy_s if done else intervals.after_idle_step(pause_s)
        except Exception as error:
            # This is the top of the thread, so log the error and keep running.
            failures += 1
            wait_ms = pause_ms(failures, base_ms=BACKOFF_BASE_MS, cap_ms=BACKOFF_CAP_MS)
            unexpected = not isinstance(error, OUTAGE_ERRORS)
            logger.warning(
                "%s failed, retrying in %d ms: %s", name, wait_ms, error, exc_info=unexpected
            )
            connections.close_all()
            pause_s = wait_ms / 1000
        return_pooled_connections()
        stop.wait(pause_s)
    connections.close_all()


class JobSequence:
    """Runs several jobs in one loop, each until its step returns 0 or raises."""

    def __init__(self, *jobs: Callable[[], int]) -> None:
        self._jobs, self._current = jobs, 0

    def step(self) -> int:
        """Run one step of the first unfinished job, and return how many items it processed.

        Return 0 once all jobs are done. The next call then starts again with the first job.
        """
        while self._current < len(self._jobs):
            index = self._current
            self._current += 1  # A job that keeps failing must not block the later ones.
            if done := self._jobs[index]():
                self._current = index
                return done
        self._current = 0
        return 0


def drain(step: Callable[[], int]) -> int:
    """Call `step` until it returns 0. Return the total number of items that it processed."""
    total = 0
    while True:
        with suppress(CursorMoved):
            done = step()
            total += done
            if done == 0:
                return total
