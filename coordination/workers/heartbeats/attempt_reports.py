"""Passes the histories of attempts from the consumers' processes to health.

They travel with the heartbeats, whose store keeps a process's last report for an hour. A restart
therefore does not hide a failing queue. A project on SQLite alone uses files instead.
"""

import logging
import os
from typing import Final

from coordination import runtime
from coordination.exceptions import CoordinationError
from coordination.queues.client.activity import activity
from coordination.queues.core.attempt_history import AttemptHistory
from coordination.runtime import testmode
from coordination.runtime.process_identity import identity
from coordination.runtime.retry import RetryBackoff
from coordination.workers.heartbeats import report_files
from coordination.workers.heartbeats import sender as heartbeat
from coordination.workers.heartbeats.stores.backends import get_heartbeat_store
from coordination.workers.heartbeats.types import ProcessKind, ProcessStatus

logger = logging.getLogger(__name__)

EXPIRY_PAUSE_S_MAX: Final = 60.0


def read_histories(*, deadline_ms: int) -> list[AttemptHistory]:
    """Return the histories of running and ended processes, in which the present is time 0."""
    store = get_heartbeat_store()
    if store is None:
        return list(report_files.read_attempts())
    reports = store.read_reports(deadline_ms=deadline_ms)
    return [
        history for last in (*reports.heartbeats, *reports.shutdowns) for history in last.histories
    ]


class AttemptReporter:
    """Reports what no heartbeat carries: expired leases, and the project's own consumers."""

    def __init__(self) -> None:
        self._is_requested = False
        self._pause = RetryBackoff(heartbeat.RETRY_AFTER_S_MAX, EXPIRY_PAUSE_S_MAX)
        self._thread = runtime.BackgroundThread(
            "concord-attempt-report", self._report, has_work=self._has_news, is_optional=True
        )

    def request(self) -> None:
        """Have the latest attempts reported soon, unless a heartbeat does that."""
        if not (heartbeat.local.has_sent or testmode.active()):
            self._is_requested = True
            self._thread.start()

    def save_expiries(self, histories: tuple[AttemptHistory, ...]) -> None:
        """Report expired leases at once, because their message may crash this process too."""
        if self._pause.is_active or (testmode.active() and not heartbeat.local.has_sent):
            return
        try:
            _save(histories, "expiries")
            self._pause.reset()
        except Exception as error:  # noqa: BLE001 - the message must run all the same
            self._pause.begin()
            logger.info("Could not report an expired lease: %s", error)

    def _has_news(self) -> bool:
        return self._is_requested and not heartbeat.local.has_sent

    def _report(self) -> None:
        with self._thread.mutex:
            is_paused = self._thread.changed.wait_for(
                self._thread.should_stop, heartbeat.INTERVAL_S
            )
        if is_paused or not self._has_news():
            return
        self._is_requested = False
        try:
            _save(activity.histories(), "attempts")
        except CoordinationError as error:
            self._is_requested = True
            logger.info("Could not report the attempts of this process: %s", error)


def _save(histories: tuple[AttemptHistory, ...], topic: str) -> None:
    store = get_heartbeat_store()
    if store is None:
        report_files.save_attempts(histories, topic)
        return
    status = ProcessStatus(
        kind=ProcessKind.WORKER, host=heartbeat.host(), pid=os.getpid(), up_ms=0, attempts=histories
    )
    # Unlike a heartbeat, a last report promises no further one, so the process is never missed.
    store.save_shutdown(f"{topic}@{identity()}", status)


reporter: Final = AttemptReporter()
