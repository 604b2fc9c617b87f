"""Flushes a write-back cache for an operator, and counts what has reached the database."""

from dataclasses import dataclass

from coordination.audit.results import ActionCounts
from coordination.caches.backends.write_back import WriteBackCache
from coordination.caches.balance import Balance, balance
from coordination.connections.database_errors import DATABASE_ERRORS
from coordination.exceptions import CoordinationError


@dataclass(frozen=True, slots=True, kw_only=True)
class FlushResult:
    """Where the writes from before a flush are."""

    written: int = 0
    is_finished: bool = False
    """Whether none of them is known to wait any longer."""
    rejected: int = 0
    """The dead letters, also those of earlier flushes."""
    lost: int = 0
    """All writes that Redis has ever lost."""
    newly_lost: int = 0

    @property
    def counts(self) -> ActionCounts:
        """The counts of the operator's action."""
        remaining = self.rejected + self.newly_lost if self.is_finished else None
        return ActionCounts(changed=self.written, remaining=remaining)


def flush_and_count(cache: WriteBackCache, *, wait_s: float) -> FlushResult:
    """Flush a cache. An empty journal is no success, because rejected writes leave it too."""
    before = _read_balance(cache)
    is_finished = cache.flush(wait=wait_s)
    after = _read_balance(cache)
    if before is None or after is None:
        return FlushResult()
    return FlushResult(
        written=max(0, after.database - before.database),
        is_finished=is_finished,
        rejected=after.dead,
        lost=after.missing,
        newly_lost=max(0, after.missing - before.missing),
    )


def _read_balance(cache: WriteBackCache) -> Balance | None:
    try:
        return balance(cache)
    except (CoordinationError, *DATABASE_ERRORS):
        return None
