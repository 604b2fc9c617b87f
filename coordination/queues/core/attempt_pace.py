"""Follows the pauses between a running attempt's steps of progress.

Times are seconds on the consumer's monotonic clock.
"""

from typing import NamedTuple, Self


class AttemptPace(NamedTuple):
    """When an attempt last advanced. It is immutable, because the heartbeat's thread reads it."""

    advanced_at: float
    """When `done` last changed, or else when the attempt started."""
    done: float | None = None
    """The amount of work that the handler has last reported, if any."""
    longest_pause_s: float = 0.0

    def after_progress(self, done: float, now: float) -> Self:
        """Return the pace after `done` has changed. A task in phases may count from 0 again."""
        return type(self)(now, done, self.longest_pause_until(now))

    def longest_pause_until(self, now: float) -> float:
        """Return the longest time without progress, including the current one."""
        return max(self.longest_pause_s, now - self.advanced_at)
