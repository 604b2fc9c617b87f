"""Decides when health names a message that its handler postpones.

Times are seconds on the consumer's monotonic clock. No store counts postponements, so the age of
the message stands in for what a restarted consumer has not seen.
"""

from dataclasses import dataclass, replace
from typing import Final

LONG_S = 3_600.0
REPEATED_S = 300.0
"""How long one consumer must see an old message being postponed. It may have had a delay before."""
REPEATED_TIMES: Final = 10
RECENT_S: Final = 900.0
LATE_S: Final = 60.0
"""How late a message may return. After that, another consumer has probably finished it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PostponedMessage:
    """The postponements of one message that one consumer has seen."""

    label: str
    first_at: float
    last_at: float = 0
    delay_s: float = 0
    age_s: float = 0
    """The time from the message's publication until `last_at`."""
    times: int = 0

    def again(self, *, delay_s: float, age_s: float, now: float) -> PostponedMessage:
        """Return the record after one more postponement."""
        return replace(self, last_at=now, delay_s=delay_s, age_s=age_s, times=self.times + 1)

    def is_recent(self, now: float) -> bool:
        """Return whether the handler has postponed the message in the last minutes."""
        return now < self.last_at + RECENT_S

    def is_stuck(self, now: float) -> bool:
        """Return whether the message is old, and is being postponed again and again."""
        is_repeated = self.times >= REPEATED_TIMES and self.last_at - self.first_at >= REPEATED_S
        return is_repeated and self.age_s >= LONG_S and self.is_recent(now)

    def is_long(self, now: float) -> bool:
        """Return whether health names the message."""
        due_at = self.last_at + self.delay_s
        if now >= due_at + LATE_S:
            return False
        return due_at - self.first_at >= LONG_S or self.is_stuck(now)
