"""Flushes a write-back cache for an operator, and counts what has reached the database."""

from collections.abc import Sequence
from dataclasses import dataclass

from coordination.caches.backends.write_back import WriteBackCache
from coordination.caches.balance import Balance, balance
from coordination.connections.database_errors import DATABASE_ERRORS
from coordination.exceptions import CoordinationError
from coordination.security.audit.api import RunningIntervention
from coordination.security.audit.results import ActionCounts


@dataclass(frozen=True, slots=True, kw_only=True)
class FlushResult:
    """Where the writes from before a flush are."""

    written: int = 0
    is_finished: bool = False
    """False if some of them still wait, or if that could not be read."""
    rejected: int = 0
    """The dead letters, also those of earlier flushes."""
    lost: int = 0
    """All writes that Redis has ever lost."""
    newly_lost: int = 0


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


def report_flushes(record: RunningIntervention, flushes: Sequence[FlushResult]) -> None:
    """Make the flushes of one or more caches the result of an intervention."""
    written = sum(each.written for each in flushes)
    remaining = None
    if all(each.is_finished for each in flushes):
        remaining = sum(each.rejected + each.newly_lost for each in flushes)
    record.counts = ActionCounts(changed=written, remaining=remaining)
    record.after = {"is_complete": remaining == 0, "written": written}


def _read_balance(cache: WriteBackCache) -> Balance | None:
    try:
        return balance(cache)
    except (CoordinationError, *DATABASE_ERRORS):
        return None
