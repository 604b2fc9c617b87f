"""Runs one server's check in a thread, so that a server that hangs delays nothing else."""

import logging
import threading
from typing import Final

from coordination import runtime
from coordination.health.facts import ServerUse
from coordination.health.probes.connection_trial import ConnectionTrial
from coordination.health.probes.inspections import DEADLINE_MS, ServerCheck
from coordination.health.reachability import ProbeHistory, error_summary
from coordination.runtime import clock

logger = logging.getLogger(__name__)

IDLE_S: Final = 30.0
"""The probe's thread exits and closes its connection after this long without a check."""
RETRY_S: Final = 0.25
HUNG_S: Final = 2 * DEADLINE_MS / 1000
"""A check that runs longer than this counts as failed.

The limit is needed because some steps, such as a DNS lookup, have no timeout of their own.
"""


class BackgroundProbe:
    """Runs one server's health check in a background thread, on request.

    A failed check is retried until it succeeds or the server counts as down.
    """

    def __init__(self, check: ServerCheck) -> None:
        self.inspection = check.inspection
        self.trial = ConnectionTrial(check.connect) if check.connect else None
        self._check = check
        self._history = ProbeHistory()
        self._attempt_at: float | None = None
        """When the current attempt began, or None while the probe is idle."""
        self._is_closed = False
        name = (check.server.alias or "broker") if check.server else "inspection"
        self._thread = runtime.BackgroundThread(
            f"concord-health-{name}", self._serve, has_work=self._has_work
        )

    @property
    def server(self) -> ServerUse | None:
        """The server whose outage is a problem, or None if only the inspection matters."""
        current_use = self._check.current_use
        return self._check.server if current_use is None else current_use()

    def request(self) -> None:
        """Start a check, unless one is running or there is nothing to do."""
        if self.server is None and not (self.inspection and self.inspection.is_due):
            return
        with self._thread.mutex:
            if self._attempt_at is None and not self._is_closed:
                self._thread.start()
                self._attempt_at = clock.monotonic()
                self._thread.changed.notify_all()

    def wait(self, until: float) -> ProbeHistory:
        """Wait for any health check in progress, and return the history of this probe's checks.

        If the check is still running at the monotonic time `until`, stop waiting. An attempt that
        has run for more than `HUNG_S` seconds is added to the history as a failure.
        """
        with self._thread.mutex:
            timeout = max(0.0, until - clock.monotonic())
            self._thread.changed.wait_for(lambda: self._attempt_at is None, timeout)
            now, started_at = clock.monotonic(), self._attempt_at
            if started_at is not None and now - started_at > HUNG_S:
                self._history = self._history.after_failure("No response.", started_at, now)
            return self._history

    def close(self) -> threading.Thread | None:
        """Tell the thread to exit after its current attempt.

        Return the thread, or None if no thread is running.
        """
        with self._thread.mutex:
            self._is_closed = True
            self._thread.changed.notify_all()
            return self._thread.current

    def _has_work(self) -> bool:
        return self._attempt_at is not None

    def _serve(self) -> None:
        while self._await_request():
            self._attempt()
        self._check.close()

    def _await_request(self) -> bool:
        """Wait until a check is requested. Return False after `close()` or `IDLE_S`."""
        with self._thread.mutex:
            self._thread.changed.wait_for(lambda: self._has_work() or self._is_closed, IDLE_S)
            if self._is_closed:
                self._attempt_at = None
                self._thread.changed.notify_all()
            return self._has_work()

    def _attempt(self, *, retries: bool = True) -> None:
        started_at, result, error = clock.monotonic(), None, None
        try:
            if self.inspection is not None:
                self.inspection.run_if_due()
                self._attempt_at = clock.monotonic()  # A slow server that answers does not hang.
            if self.server is not None:
                result = self._check.run()
                if self.trial is not None:
                    self.trial.run_if_due()
        except Exception as failure:  # each server's client has its own errors
            logger.debug("The health check of %s failed.", self.server, exc_info=True)
            error = error_summary(failure)
        with self._thread.mutex:
            now = clock.monotonic()
            if error is None:
                self._history = self._history.after_success(result, now)
            else:
                self._history = self._history.after_failure(error, started_at, now)
            if error is None or self.server is None or self._history.is_down or not retries:
                self._attempt_at = None
                self._thread.changed.notify_all()
            else:
                self._attempt_at = now
                self._thread.changed.wait_for(lambda: self._is_closed, RETRY_S)
