"""Decides which queues `concord observe` polls next for monitoring. This module does no I/O.

The schedule keeps the load on the server that stores the queues low.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

BUSY_S: Final = 1.0
"""The seconds between polls of a queue whose statistics changed since the previous poll."""
IDLE_S: Final = 10.0
"""The polling interval for an idle queue."""
TIME_SHARE_MAX: Final = 0.05
"""The maximum fraction of time that may be spent polling one queue.

A queue that is slow to count, such as one with a million messages, is thus polled less often.
"""


@dataclass(slots=True)
class _ScheduledPoll:
    due: float = 0.0
    snapshot: object = None
    is_busy: bool = True


class PollSchedule:
    """Tracks when each queue is next due to be polled, in seconds of a monotonic clock."""

    def __init__(self) -> None:
        self._polls: dict[str, _ScheduledPoll] = {}

    def due(self, keys: Iterable[str], now: float, *, limit: int) -> list[str]:
        """Return up to `limit` of the queue `keys` that are due for polling, most overdue first.
        Queues that are not in `keys` are removed from the schedule.
        """
        known = self._polls
        self._polls = {key: known.get(key) or _ScheduledPoll() for key in keys}
        waiting = [(poll.due, key) for key, poll in self._polls.items() if poll.due <= now]
        return [key for _, key in sorted(waiting)[:limit]]

    def is_idle(self, now: float) -> bool:
        """Return whether no queue is due, and none had changed at its last poll."""
        return not any(poll.is_busy or poll.due <= now for poll in self._polls.values())

    def due_in(self, now: float) -> float:
        """Return the seconds until the next poll, at most `IDLE_S`."""
        return min([IDLE_S, *(poll.due - now for poll in self._polls.values())])

    def postpone(self, key: str, now: float) -> None:
        """Let the other due queues go before a queue whose poll has failed."""
        self._polls[key].due = now

    def record_poll(self, key: str, now: float, *, took_s: float, snapshot: object) -> None:
        """Record that a queue was polled, and schedule its next poll. The next poll comes sooner if
        `snapshot` differs from the previous one, because the queue is then busy.
        """
        poll = self._polls.setdefault(key, _ScheduledPoll())
        poll.is_busy, poll.snapshot = poll.snapshot != snapshot, snapshot
        interval_s = BUSY_S if poll.is_busy else IDLE_S
        # Schedule slightly early, so that a loop with the same period does not skip every other
        # poll.
        poll.due = now + max(interval_s * 0.9, took_s / TIME_SHARE_MAX)
