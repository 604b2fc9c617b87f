"""Runs a step for ever: quickly while there is work, slowly when idle, through any outage."""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from threading import Event as Flag

import django.db
from django.db import connections

from coordination import clock
from coordination.connections.database import StatementRefused
from coordination.connections.renewing import return_pooled_connections
from coordination.exceptions import CoordinationError
from coordination.observing.fences import Fenced
from coordination.pauses import pause_ms

logger = logging.getLogger(__name__)

STAND_BY_S = 0.5
"""How long an observer that lost the cursor leaves the work to the one that has it."""
BACKOFF_BASE_MS, BACKOFF_CAP_MS = 100, 3_000
EXPECTED = (CoordinationError, StatementRefused, django.db.Error)
"""What an outage looks like; anything else is a bug and logged with its traceback."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Pace:
    """Seconds between steps: after a step that found work, and after one that did not."""

    busy_s: float
    idle_s: float


def run(
    name: str,
    step: Callable[[], int],
    *,
    pace: Pace,
    stop: Flag,
    stand_by: Callable[[], object] | None = None,
    stand_by_every_s: float = 1.0,
) -> None:
    """Call `step` until `stop` is set; an error is logged and tried again, later and later.

    Args:
        step: does a piece of work; returns how much it found.
        stand_by: called about every `stand_by_every_s`, also while there is work.
    """
    failures, due, busy_until = 0, 0.0, 0.0
    while not stop.is_set():
        try:
            if step() > 0:
                busy_until = clock.monotonic() + 1
            if stand_by is not None and clock.monotonic() >= due:
                stand_by()
                due = clock.monotonic() + stand_by_every_s
            failures = 0
            pause_s = pace.busy_s if clock.monotonic() < busy_until else pace.idle_s
        except Fenced:
            pause_s = STAND_BY_S
        except Exception as error:
            # The edge of the process: it records, and goes on.
            failures += 1
            wait_ms = pause_ms(failures, base_ms=BACKOFF_BASE_MS, cap_ms=BACKOFF_CAP_MS)
            surprise = not isinstance(error, EXPECTED)
            logger.warning("%s failed, again in %d ms: %s", name, wait_ms, error, exc_info=surprise)
            connections.close_all()
            pause_s = wait_ms / 1000
        return_pooled_connections()
        stop.wait(pause_s)
    connections.close_all()


def drain(step: Callable[[], int]) -> int:
    """Call `step` until it finds nothing more; returns the sum of what it found."""
    total = 0
    while True:
        with suppress(Fenced):
            done = step()
            total += done
            if done == 0:
                return total
