"""The web process's clock, in the unit of everything the dashboard compares."""

from __future__ import annotations

from coordination import clock


def now_ms() -> int:
    """Milliseconds since the epoch."""
    return clock.time_ns() // 1_000_000
