"""What a sweeper's process remembers of each database. A restart only repeats some work."""

from dataclasses import dataclass, field
from typing import Final

from coordination.celery_outbox.sweeper.due_times import DueSearch


@dataclass(slots=True)
class SweepState:
    """The sweeper's state for one database."""

    search: DueSearch
    check_at: float = 0.0
    """The monotonic time of the next search for lost messages."""
    empty_us: dict[str, int] = field(default_factory=dict)
    """When each queue was last seen empty, by this database's clock."""
    without_holds: set[tuple[str, int]] = field(default_factory=set)
    """The silent workers whose holds have been ended. Only the broker's watcher uses it."""


_by_alias: Final[dict[str, SweepState]] = {}


def of(using: str) -> SweepState:
    """Return a database's state."""
    return _by_alias.setdefault(using, SweepState(DueSearch(using)))
