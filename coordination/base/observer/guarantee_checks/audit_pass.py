"""The inputs of one pass of the lock auditor or the counter auditor. No I/O."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from coordination.base.observer.dropped_events import era_after
from coordination.base.observer.guarantee_checks.queries import ImportStatus
from coordination.connections.django_db.database import StatementResult

IMPORT_FRESH_S = 8.0
"""An auditor counts as caught up only if every shard was read within this many seconds."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AuditPass:
    """The inputs for checking one batch of events (an audit pass).

    The batch is the events whose sequence number in the ordered event feed is above `after` and at
    most `until`. The other fields describe the previous verdict and the remaining backlog.
    """

    after: int
    until: int
    feed_seq: int
    now: datetime
    checked: int
    evidence: Mapping[str, Any]
    """The running totals and status details that were saved with the previous verdict."""
    imported: Sequence[str]
    """The aliases of the stores whose events are imported, instead of written to the database."""
    imports: ImportStatus
    oldest_unsequenced_at: datetime | None
    dropped: int
    """How many events PostgreSQL has ever deleted before an observer had read them."""
    damage_at_s: float
    """When the latest unacknowledged violation or loss was found, in epoch seconds, or 0."""
    extra_results: Sequence[StatementResult]
    """The results of the subclass's additional SQL queries, `HistoryAuditor.extra_statements`."""

    @property
    def is_caught_up(self) -> bool:
        """Whether every recorded event will have been checked after this pass."""
        waiting = self.oldest_unsequenced_at is not None or self.imports.remaining
        stalled = self.imports.problems or self.imports.age_s > IMPORT_FRESH_S
        return not (waiting or stalled or self.until < self.feed_seq)

    @property
    def has_new_damage(self) -> bool:
        """Whether a violation, a loss or dropped events have turned up since the previous pass."""
        has_dropped = self.dropped != self.evidence.get("dropped", 0)
        return bool(has_dropped or self.damage_at_s > self.evidence.get("damage_at_s", 0))

    def has_checked(self, alias: str, *, before: datetime) -> bool:
        """Return whether this pass leaves none of a store's events from `before` unchecked."""
        if self.until < self.feed_seq or (self.oldest_unsequenced_at or self.now) <= before:
            return False
        age_s = self.imports.drained_age_s.get(alias) if alias in self.imported else 0.0
        return age_s is not None and age_s < (self.now - before).total_seconds()

    def era_of(self, alias: str) -> int | None:
        """Return the current era of a store in this database, or None for an imported store.

        An object's latest events may have been dropped if its state has another era.
        """
        return None if alias in self.imported else era_after(self.dropped)
