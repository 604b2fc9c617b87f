"""The health and the observer's progress, polled once for all WebSockets of this process.

These two are polled separately from the statistics, so that a slow statistics query or a frozen
server cannot delay them.
"""

from __future__ import annotations

from typing import Any

from coordination.health.api import read_health
from coordination.runtime.clock import monotonic

from ..event_log.changes import RecordsDigest, read_digest
from ..event_log.freshness import Freshness
from ..format.problems import health_json
from ..format.timestamps import now_ms
from ..limits import HEALTH_STALE_S
from .thread_pool import run_query


class PolledStatus:
    """The latest system health, and how current the observer's records are."""

    def __init__(self) -> None:
        self._health: dict[str, Any] | None = None
        self.freshness: Freshness | None = None
        self.records: RecordsDigest | None = None
        """The result of the last poll for changes, or None if that poll failed."""
        self.revision = 0
        """A counter that increases when the polled status changes in a way that browsers must be
        sent immediately, without waiting for the next periodic heartbeat message.
        """
        self._health_read_at = self._freshness_read_at = monotonic()

    @property
    def health(self) -> dict[str, Any] | None:
        """The system's health as JSON, or None if it was not polled recently.

        Browsers receive it in the WebSocket's heartbeat messages.
        """
        return self._health if monotonic() - self._health_read_at <= HEALTH_STALE_S else None

    @property
    def is_overdue(self) -> bool:
        """Whether the polled health or observer progress is over `HEALTH_STALE_S` seconds old."""
        return monotonic() - min(self._health_read_at, self._freshness_read_at) > HEALTH_STALE_S

    @property
    def as_of_ms(self) -> int:
        """The time at which displayed states are evaluated, in epoch milliseconds.

        This is the current time, or the time of the observer's last progress if its records are
        stale.
        """
        freshness = self.freshness
        return freshness.as_of_ms if freshness is not None and freshness.is_stale else now_ms()

    async def refresh_records(self) -> None:
        """Poll whether the observer's records have changed, and how up to date they are."""
        try:
            self.records = await run_query("records", read_digest)
        except Exception:
            self.records = None
            raise
        freshness, previous = self.records.freshness, self.freshness
        if freshness.age_ms is None and previous is not None and previous.age_ms is not None:
            # The database is unreachable, which `is_overdue` reports if it lasts.
            return
        self.revision += previous is None or previous.is_stale != freshness.is_stale
        self.freshness, self._freshness_read_at = freshness, monotonic()

    async def refresh_health(self) -> None:
        """Poll the system's health status and problems, and increase `revision` if they changed."""
        health = health_json(await run_query("health", read_health))
        self.revision += health != self._health
        self._health, self._health_read_at = health, monotonic()
