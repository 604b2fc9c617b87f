"""The interface of a heartbeat store."""

from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import ClassVar, Final

from coordination.workers.heartbeats.types import LastHeartbeat, ProcessReports, ProcessStatus

RETENTION_S: Final = 3600
"""How long the last heartbeat of a dead process is listed."""
READ_TIMEOUT_MS: Final = 1000


class HeartbeatStore(ABC):
    """Saves and reads the heartbeats of all processes that share one `NODE` setting.

    Every method can raise StoreUnavailable or OutcomeUnknown.
    """

    min_interval_s: ClassVar[float] = 0.0
    """The shortest time between two heartbeats of a `concord` command."""

    @abstractmethod
    def save(self, name: str, report: ProcessStatus) -> None:
        """Replace the heartbeat of the named process."""

    @abstractmethod
    def save_shutdown(self, name: str, report: ProcessStatus) -> None:
        """Replace the heartbeat of the named process with a record of its clean shutdown."""

    @abstractmethod
    def read_reports(self, *, deadline_ms: int = READ_TIMEOUT_MS) -> ProcessReports:
        """Return the heartbeats and shutdowns of the last hour, sorted by name."""

    def read(self) -> Sequence[LastHeartbeat]:
        """Return the heartbeats of the last hour, sorted by name."""
        return self.read_reports().heartbeats
