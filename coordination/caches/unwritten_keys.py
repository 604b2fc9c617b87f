"""Finds the keys of a write-back cache whose latest change is not in the database."""

from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum

from coordination.caches.backends.write_back import WriteBackCache
from coordination.caches.balance import dead_letters
from coordination.caches.client.write_back.database_reads import database_reads
from coordination.caches.client.write_back.flusher import storable_key


class WriteProgress(StrEnum):
    """How far the latest change of a key has come on its way to the database."""

    UNFLUSHED = "unflushed"
    REJECTED = "rejected"
    NOT_PENDING = "not_pending"


@dataclass(frozen=True, slots=True, kw_only=True)
class RejectedKey:
    """A key whose change the source has rejected."""

    name: str
    """The key's name in Redis."""
    error: str | None
    """None if the error is stored encrypted. It may quote the value, so mask it for display."""
    attempts: int
    rejected_at: datetime


def write_progress(cache: WriteBackCache, name: bytes) -> WriteProgress:
    """Return the progress of the key with this name in Redis. Can raise StoreUnavailable."""
    # In this order, because a flusher saves the rejection before it clears the journal.
    if cache.tiers.journal_values.is_unflushed([name]) == [True]:
        return WriteProgress.UNFLUSHED
    rejections = dead_letters(cache).filter(key=storable_key(name))
    with database_reads(rejections.db):
        return WriteProgress.REJECTED if rejections.exists() else WriteProgress.NOT_PENDING


def unflushed_keys(cache: WriteBackCache, *, limit: int) -> list[str]:
    """Return up to `limit` names of keys that await a flusher. Can raise StoreUnavailable."""
    return sorted(map(storable_key, cache.tiers.journal.some_keys(limit)))[:limit]


def rejected_keys(cache: WriteBackCache, *, limit: int) -> list[RejectedKey]:
    """Return the latest `limit` rejections, newest first. Can raise StoreUnavailable."""
    rows = dead_letters(cache).defer("payload").order_by("-pk")
    with database_reads(rows.db):
        return [
            RejectedKey(
                name=row.key,
                error=None if row.is_encrypted else row.reason,
                attempts=row.attempts,
                rejected_at=row.refused_at,
            )
            for row in rows[:limit]
        ]
