"""The unflushed and rejected keys on the page of a write-back cache. Values are never shown."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from coordination.caches import unwritten_keys
from coordination.caches.backends.write_back import WriteBackCache
from coordination.caches.lookup import get_cache
from coordination.caches.unwritten_keys import WriteProgress
from coordination.exceptions import CoordinationError
from coordination.security.redaction import redact_text

from ..format.timestamps import epoch_ms, now_ms

KEY_ROWS: Final = 20
"""The most keys of each kind that the page lists."""


@dataclass(frozen=True, slots=True, kw_only=True)
class UnwrittenKeyRow:
    """One key, with its secrets masked."""

    key: str
    state: WriteProgress
    can_look_up: bool
    """False if the key is masked, or has another prefix or version than the lookup uses."""
    error: str | None = None
    attempts: int = 0
    rejected_ms: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class UnwrittenKeys:
    """The listed keys of a cache, or the reason why they are unknown."""

    read_ms: int
    rows: tuple[UnwrittenKeyRow, ...] = ()
    has_more: bool = False
    error: str = ""


def read_unwritten(alias: str) -> UnwrittenKeys:
    """Read the first keys of each kind. A failure is reported in the result."""
    read_ms = now_ms()
    try:
        cache = get_cache(alias, backend=WriteBackCache)
        unflushed = unwritten_keys.unflushed_keys(cache, limit=KEY_ROWS + 1)
        rejected = unwritten_keys.rejected_keys(cache, limit=KEY_ROWS + 1)
    except CoordinationError as error:
        return UnwrittenKeys(read_ms=read_ms, error=redact_text(str(error)))
    return UnwrittenKeys(
        read_ms=read_ms,
        rows=(
            *(_row(cache, each.name, each) for each in rejected[:KEY_ROWS]),
            *(_row(cache, name) for name in unflushed[:KEY_ROWS]),
        ),
        has_more=max(len(rejected), len(unflushed)) > KEY_ROWS,
    )


def _row(
    cache: WriteBackCache, name: str, rejection: unwritten_keys.RejectedKey | None = None
) -> UnwrittenKeyRow:
    key = name.removeprefix(cache.name_of("").decode())
    shown = redact_text(key)
    can_look_up = shown == key and cache.make_key(key) == name
    if rejection is None:
        return UnwrittenKeyRow(key=shown, state=WriteProgress.UNFLUSHED, can_look_up=can_look_up)
    return UnwrittenKeyRow(
        key=shown,
        state=WriteProgress.REJECTED,
        can_look_up=can_look_up,
        error=rejection.error and redact_text(rejection.error),
        attempts=rejection.attempts,
        rejected_ms=epoch_ms(rejection.rejected_at),
    )
