"""The loop of all background work: it sleeps until it is woken or due, and survives outages."""

from __future__ import annotations

import logging
import math
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from threading import Event as Flag

from django.db import connections

from coordination.base.observer.cursors import CursorMoved
from coordination.base.observer.poller import PolledWakeup, Poller
from coordination.connections.database_errors import DATABASE_ERRORS
from coordination.connections.django_db.deadlines import statement_deadlines
from coordination.connections.shared_connections import close_idle, shared_connections
from coordination.connections.sqlite.django_file import close_replaced_files
from coordination.exceptions import CoordinationError
from coordination.runtime import clock
from coordination.runtime.retry import pause_ms
from coordination.runtime.wakeup import Wakeup
from coordination.security.encryption import for_logging

logger = logging.getLogger(__name__)

LOST_RACE_PAUSE_S = 0.5
"""Seconds that the loop pauses after another process committed the same batch of events first.

The loop learns of that from `CursorMoved`.
"""
IDLE_FACTOR = 1.3
SAFETY_POLL_S = 300.0
"""How often a loop runs although its `Poller` finds nothing due."""
STOP_CHECK_S = 0.5
"""How often a loop that waits for a wakeup checks for a stop, and for a late `Poller`."""
BACKOFF_BASE_MS, BACKOFF_CAP_MS = 100, 3_000
OUTAGE_ERRORS = (CoordinationError, *DATABASE_ERRORS)
"""The errors that an outage causes. Any other error is a bug and is logged with its traceback."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PollIntervals:
    """The seconds that a polling loop pauses between steps.

    The pause is `busy_s` after a step that found work, and grows to `idle_s` while there is none.
    """

    busy_s: float
    idle_s: float
    retry_s: float = math.inf
    """Limits the backoff after an error further than `BACKOFF_CAP_MS` does."""

    def backoff_ms(self, failures: int) -> int:
        """Return the pause after this many failed steps in a row."""
        wait_ms = pause_ms(failures, base_ms=BACKOFF_BASE_MS, cap_ms=BACKOFF_CAP_MS)
        return int(min(wait_ms, self.retry_s * 1000))

    def after_idle_step(self, last_pause_s: float) -> float:
        """Return the longer pause that follows a step that found no work, at most `idle_s`.

        If both `busy_s` and the last pause are 0, return `idle_s` at once.
        """
        return min(self.idle_s, max(self.busy_s, last_pause_s) * IDLE_FACTOR or self.idle_s)


def run_loop(  # noqa: PLR0913 - one keyword for each way to end a pause
    name: str,
    step: Callable[[], int],
    *,
    intervals: PollIntervals,
    stop: Flag,
    periodic: Callable[[], object] | None = None,
    periodic_every_s: float = 1.0,
    is_behind: Callable[[], bool] | None = None,
    wakeup: Wakeup | None = None,
    due_in: Callable[[], float | None] | None = None,
    is_urgent: Callable[[], bool] = lambda: False,
) -> None:
    """Call `step` repeatedly until `stop` is set. Log errors and retry with exponential backoff.

    Each step borrows the process's shared database sessions, and each query has a deadline.

    Args:
        step: does one batch of work and returns how many items it processed.
        periodic: called after a step, at most every `periodic_every_s` seconds.
        is_behind: returns whether the last step left work undone. The loop then does not pause.
        wakeup: ends the pause when it is notified, except the backoff after an error.
        due_in: returns the seconds until the next work is due, which limit the pause, or None.
        is_urgent: returns whether a busy loop should not wait for the sessions of other loops.
    """
    failures, periodic_due_at, pause_s, is_busy = 0, 0.0, 0.0, False
    while not stop.is_set():
        try:
            close_replaced_files()
            with shared_connections(urgent=is_busy and is_urgent()), statement_deadlines():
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
            due_s = due_in() if due_in is not None else None
        except Exception as error:
            # This is the top of the thread, so log the error and keep running.
            failures += 1
            wait_ms = intervals.backoff_ms(failures)
            unexpected = not isinstance(error, OUTAGE_ERRORS)
            shown = for_logging(error) if unexpected else error  # a cache's SOURCE may quote values
            logger.warning(
                "%s failed, retrying in %d ms: %s",
                name,
                wait_ms,
                shown,
                exc_info=unexpected and shown,
            )
            connections.close_all()
            pause_s, is_busy = wait_ms / 1000, False
            stop.wait(pause_s)
        else:
            sleep_s = pause_s if due_s is None else min(pause_s, max(0.0, due_s))
            is_busy = _sleep(sleep_s, stop, None if done is None else wakeup) or bool(done)
    connections.close_all()
    close_idle()


def _sleep(seconds: float, stop: Flag, wakeup: Wakeup | None) -> bool:
    """Wait for `seconds`, for `stop` or for `wakeup`. Return whether the wakeup came."""
    if wakeup is None:
        stop.wait(seconds)
        return False
    started_at, slept_s = clock.monotonic(), 0.0
    while not stop.is_set():
        if wakeup.wait(min(seconds - slept_s, STOP_CHECK_S)):
            return True
        slept_s = clock.monotonic() - started_at
        if isinstance(wakeup, PolledWakeup) and wakeup.poller.is_late and slept_s >= wakeup.every_s:
            break  # the loop must poll for itself
        if slept_s >= seconds:
            break
    return False


@dataclass(frozen=True, slots=True, kw_only=True)
class DueWork:
    """Describes work that waits in a database until a due time."""

    sql: str
    """Selects the earliest due time in PostgreSQL, or NULL."""
    poll_s: float
    """The longest that due work may go unnoticed."""
    batch: float = math.inf
    """A step that processed this many items is followed by the next one at once."""
    table: str | None = None
    """The table that `sql` reads, if the database may lack it."""
    is_urgent: bool = False
    """Whether requests may be waiting for the work, so that it gets a session first."""


def run_when_due(
    name: str, step: Callable[[], int], work: DueWork, *, poller: Poller | None, stop: Flag
) -> None:
    """Like `run_loop`, but sleep until `poller` finds due work. Without one, poll with `step`."""
    done, earliest, pause_s, wakeup = 0, 0.0, work.poll_s, None
    if poller is not None:
        pause_s = SAFETY_POLL_S
        wakeup = poller.when_due(work.sql, if_table=work.table, every_s=work.poll_s)

    def counted_step() -> int:
        nonlocal done, earliest
        # Work can stay due although no step can do it yet, and each poll then wakes the loop.
        if wakeup is not None and stop.wait(max(0.0, earliest - clock.monotonic())):
            return 0
        done = step()
        earliest = 0.0 if done else clock.monotonic() + work.poll_s
        return done

    run_loop(
        name,
        counted_step,
        intervals=PollIntervals(busy_s=pause_s, idle_s=pause_s, retry_s=work.poll_s),
        stop=stop,
        is_behind=lambda: done >= work.batch,
        wakeup=wakeup,
        is_urgent=lambda: work.is_urgent,
    )


def run_poller(poller: Poller, stop: Flag) -> None:
    """Wake the loops of `poller` whenever they have work, until `stop` is set."""
    run_loop(
        f"Polling database {poller.using!r} for due work",
        poller.step,
        intervals=PollIntervals(busy_s=math.inf, idle_s=math.inf),
        stop=stop,
        due_in=poller.due_in,
    )
    poller.close()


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
