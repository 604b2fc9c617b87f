"""What a background probe runs: a server's check at every poll, and an inspection less often."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any, Final

from coordination.health.facts import Finding, ServerUse
from coordination.health.types import Cause
from coordination.runtime import clock

DEADLINE_MS: Final = 4_000


class Inspection(ABC):
    """A search for problems that costs too much to run at every poll.

    It keeps its findings while later runs fail, because an outage solves none of them.
    """

    causes: frozenset[Cause] = frozenset()
    """The causes that are unknown until the first run has ended."""
    every_s = 5.0
    follows_servers = False
    """Whether it starts after the servers' checks, so that it can reuse a pooled connection."""
    outage_delay_s = 0.0
    """How much longer a follower takes, if it has findings even while a server is silent."""
    rechecks_findings = True
    """False if a finding already proves that its problem has lasted."""

    def __init__(self, *, first_after_s: float = 0.0) -> None:
        self.findings: tuple[Finding, ...] = ()
        self.has_run = False
        self._due_at = clock.monotonic() + first_after_s

    @property
    def is_due(self) -> bool:
        """Whether the next poll runs the inspection."""
        return clock.monotonic() >= self._due_at

    def expire(self) -> None:
        """Make the next poll run the inspection."""
        self._due_at = 0.0

    def run_if_due(self) -> None:
        """Replace the findings, if that is due. Raises the errors of the server's client."""
        if self.is_due:
            try:
                self.findings = tuple(self._find())
            finally:
                self.has_run, self._due_at = True, clock.monotonic() + self._pause_s()

    @abstractmethod
    def _find(self) -> Iterable[Finding]: ...

    def _pause_s(self) -> float:
        # One unlucky sample must not last long enough to become an incident.
        return 0.0 if self.findings and self.rechecks_findings else self.every_s


@dataclass(frozen=True, slots=True)
class ServerCheck:
    """How to check one server."""

    server: ServerUse | None
    """None if a failure is no outage, so that only the inspection matters."""
    run: Callable[[], Any] = lambda: None
    """Contacts the server, and raises an exception if it is unavailable or rejects writes.

    The checks of the coordinator's database and of the heartbeats return a `ServerReading`.
    """
    close: Callable[[], object] = lambda: None
    inspection: Inspection | None = None
    """Runs before `run` in the same thread, so that it needs no connection of its own."""
    current_use: Callable[[], ServerUse | None] | None = None
    """Replaces `server` if no setting names it. Returns None until it is known to be in use."""
    connect: Callable[[], None] | None = None
    """Opens and closes a new connection, for a `ConnectionTrial`."""
