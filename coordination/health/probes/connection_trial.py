"""Finds a server that refuses new connections, which a check on a kept connection cannot see."""

from collections.abc import Callable
from typing import Final

from coordination.health.reachability import ProbeHistory, error_summary
from coordination.health.server_faults import fault_of
from coordination.runtime import clock

EVERY_S: Final = 15.0
"""Shorter than the time after which failing commits or an overdue audit are reported."""
CONNECT_MS: Final = 2_000
"""Short, because the server's check waits for the trial. A timeout is no refusal."""


class ConnectionTrial:
    """Calls `connect`, which opens and closes a connection, now and then or while it is refused."""

    def __init__(self, connect: Callable[[], None]) -> None:
        self._connect = connect
        self._due_at = clock.monotonic() + EVERY_S
        # The server works, so a refusal counts only once it has both repeated and lasted.
        self.history = ProbeHistory(succeeded_at=0, current_s=float("inf"))

    def run_if_due(self) -> None:
        """Update `history`, if that is due. Never raises."""
        started_at = clock.monotonic()
        if started_at < self._due_at:
            return
        error = self._try()
        now = clock.monotonic()
        if fault_of(error).refuses_connections:
            self.history = self.history.after_failure(error, started_at, now)
        else:  # the server's own check reports any other failure
            self.history = self.history.after_success(None, now)
            self._due_at = now + EVERY_S

    def _try(self) -> str:
        try:
            self._connect()
        except Exception as error:  # noqa: BLE001 - each server's client has its own errors
            return error_summary(error)
        return ""
