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
BACKOFF_BASE_MS, BACKOFF_CAP_MS = 100, 3_000
OUTAGE_ERRORS = (CoordinationError, StatementError, django.db.Error)
"""The errors that an outage causes. Any other error is a bug and is logged with its traceback."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PollIntervals:
    """Seconds to wait between steps: `busy_s` for a second after work was found, else `idle_s`."""

    busy_s: float
    idle_s: float


def run_loop(
    name: str,
    step: Callable[[], int],
    *,
    intervals: PollIntervals,
    stop: Flag,
    periodic: Callable[[], object] | None = None,
    periodic_every_s: float = 1.0,
) -> None:
    """Call `step` repeatedly until `stop` is set. Log errors and retry with exponential backoff.

    Args:
        step: does one batch of work and returns how many items it processed.
        periodic: called about every `periodic_every_s` seconds, whether or not there is work.
    """
    failures, periodic_due_at, busy_until = 0, 0.0, 0.0
    while not stop.is_set():
        try:
            if step() > 0:
                busy_until = clock.monotonic() + 1
            if periodic is not None and clock.monotonic() >= periodic_due_at:
                periodic()
                periodic_due_at = clock.monotonic() + periodic_every_s
            failures = 0
            pause_s = intervals.busy_s if clock.monotonic() < busy_until else intervals.idle_s
        except CursorMoved:
            pause_s = LOST_RACE_PAUSE_S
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


def drain(step: Callable[[], int]) -> int:
    """Call `step` until it returns 0. Return the total number of items that it processed."""
    total = 0
    while True:
        with suppress(CursorMoved):
            done = step()
            total += done
            if done == 0:
                return total
