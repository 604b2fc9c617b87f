"""Runs the observer's loops only while this release can read the stored history."""

import logging
import math
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final

from django.core.management.base import CommandError

from coordination.base.observer.idle.resting_loops import RestingLoops
from coordination.base.observer.pipeline import ObserverLoop
from coordination.base.observer.poller import Poller
from coordination.base.observer.polling_loop import OUTAGE_ERRORS
from coordination.base.observer.stored_format import (
    NOTICE_S,
    READABLE_FORMAT,
    STANDBY_CURSOR,
    STORED_FORMAT,
)
from coordination.base.observer.work_share import LIVE_OBSERVERS, WorkShare
from coordination.connections.django_db import database
from coordination.connections.shared_connections import shared_connections
from coordination.management.observer_pacing import make_threads
from coordination.runtime import clock

logger = logging.getLogger(__name__)

POLL_S: Final = 1.0

# While a newer observer runs, the verdicts are its own and remain true.
_STAND_BY: Final = f"""
WITH unread AS (
    SELECT WHERE {STORED_FORMAT} > {READABLE_FORMAT} AND NOT EXISTS (
        SELECT FROM concord_cursor WHERE ARRAY[name] <@ {LIVE_OBSERVERS} AND seq >= {STORED_FORMAT})
), renewed AS (
    INSERT INTO concord_cursor (name, seq, epoch) SELECT '{STANDBY_CURSOR}', 0, '' FROM unread
    ON CONFLICT (name) DO UPDATE SET updated_at = clock_timestamp()
), withdrawn AS (
    UPDATE concord_verdict
    SET state = 'UNPROVEN', reason = 'the history has a newer format than the observer can read'
    FROM unread WHERE state IN ('HOLDS', 'CHECKING')
)
SELECT {STORED_FORMAT}"""  # noqa: S608

LoopFactory = Callable[[WorkShare, Poller], Sequence[ObserverLoop]]


def require_readable_format(using: str) -> None:
    """Raise CommandError if a newer release has changed the format of the history."""
    stored = database.value(using, f"SELECT {STORED_FORMAT}")
    if stored > READABLE_FORMAT:
        raise CommandError(_explain(stored), returncode=2)


class ObserverRun:
    """The observer's threads, from their start until a stop or a newer format."""

    def __init__(self, using: str, make_loops: LoopFactory) -> None:
        self._ended = threading.Event()
        self._using = using
        self._share = WorkShare(using)
        self._format_read_at = -math.inf
        resting = RestingLoops(using)
        resting.poller.watch(STORED_FORMAT, self._note_format)
        loops = [self._guard(loop) for loop in make_loops(self._share, resting.poller)]
        self._threads = make_threads(loops, resting, self._ended)

    def work_until(self, stop: threading.Event) -> None:
        """Run the threads, then hand this observer's share of the work to the others."""
        for thread in self._threads:
            thread.start()
        while not (stop.is_set() or self._ended.is_set()):
            stop.wait(POLL_S)
        self._ended.set()
        for thread in self._threads:
            thread.join()
        with suppress(*OUTAGE_ERRORS), shared_connections():  # Or they take over a little later.
            self._share.leave()

    def _guard(self, loop: ObserverLoop) -> ObserverLoop:
        periodic = partial(self._maintain, loop.periodic) if loop.periodic else None
        return replace(loop, step=partial(self._step, loop.step), periodic=periodic)

    def _step(self, step: Callable[[], int]) -> int:
        return step() if self._may_work() else 0

    def _maintain(self, periodic: Callable[[], object]) -> None:
        if self._may_work():
            periodic()

    def _may_work(self) -> bool:
        if clock.monotonic() - self._format_read_at > NOTICE_S:
            self._note_format(database.value(self._using, f"SELECT {STORED_FORMAT}"))
        return not self._ended.is_set()

    def _note_format(self, stored: int) -> None:
        if stored > READABLE_FORMAT and not self._ended.is_set():
            self._ended.set()
            logger.warning("%s This observer waits until then.", _explain(stored))
        self._format_read_at = clock.monotonic()


def make_observer_thread(
    using: str, make_loops: LoopFactory, stop: threading.Event
) -> threading.Thread:
    """Return the unstarted thread that runs the loops, or stands by, until `stop` is set."""
    run = ObserverRun(using, make_loops)  # Here, an error in the settings ends the command.

    def observe() -> None:
        nonlocal run
        try:
            run.work_until(stop)
            while _wait_until_readable(using, stop):
                run = ObserverRun(using, make_loops)  # The old loops remember outdated records.
                run.work_until(stop)
        finally:
            stop.set()

    return threading.Thread(target=observe, name="observer loops")


def _wait_until_readable(using: str, stop: threading.Event) -> bool:
    while not stop.is_set():
        with suppress(*OUTAGE_ERRORS), shared_connections():  # Health reports an outage.
            if database.value(using, _STAND_BY) <= READABLE_FORMAT:
                logger.warning("The history is readable again, so this observer resumes.")
                return True
        stop.wait(POLL_S)
    return False


def _explain(stored: int) -> str:
    return (
        f"The history has format {stored}, but this release of Concord reads only formats up to "
        f"{READABLE_FORMAT}. Deploy the newer release, or use it to reverse its migrations."
    )
