"""Determines whether the monitoring records that the dashboard shows are out of date.

The observer process (`manage.py concord observe`) builds these records from events.

While the records are stale, pages compute states as of the observer's last progress and not as of
now. Otherwise a lease that was renewed in the meantime would look expired, for example.
"""

from __future__ import annotations

from dataclasses import asdict, dataclass
from typing import Any, Self

from coordination.health.api import read_observer_progress
from coordination.health.types import ObserverProgress

from ..format.timestamps import now_ms


@dataclass(frozen=True, slots=True, kw_only=True)
class Freshness:
    """How up to date the dashboard's data is, based on the observer process's last progress."""

    is_stale: bool
    age_ms: int | None
    """The time since the observer's last progress, or None if that is unknown."""
    as_of_ms: int
    """The current time, or the time of the observer's last progress while the data is stale."""
    is_lagging: bool = False
    """Whether the observer is running, but is far behind in processing events."""

    @classmethod
    def of(cls, progress: ObserverProgress) -> Self:
        """Return the freshness that follows from the observer's progress."""
        frozen_at_ms = progress.as_of_ms if progress.is_stale else None
        return cls(
            is_stale=progress.is_stale,
            age_ms=None if progress.age_ms is None else max(0, progress.age_ms),
            as_of_ms=now_ms() if frozen_at_ms is None else frozen_at_ms,
            is_lagging=progress.is_lagging and not progress.is_stopped,
        )

    def to_json(self) -> dict[str, Any]:
        """Return this object as JSON-serializable data."""
        return asdict(self)


def read_freshness() -> Freshness:
    """Return whether the observer's records are stale, and the time up to which they are valid."""
    return Freshness.of(read_observer_progress())
