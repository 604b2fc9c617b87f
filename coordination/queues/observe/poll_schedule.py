"""Decides which queues `concord observe` polls next for monitoring. This module does no I/O.

Idle queues are polled together, in *turns*. A turn covers only a fixed number of the *dormant*
queues: those that the caller expects not to change without an event, such as empty ones.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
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
LATEST_PER_TURN: Final = 50
"""How many dormant queues each turn polls because they were the last to change."""
OTHERS_PER_TURN: Final = 50
"""How many of the other dormant queues each turn polls."""
EARLY: Final = 0.9
"""Shortens each interval, so that a loop with the same period does not skip every other poll."""


@dataclass(slots=True)
class _ScheduledPoll:
    changed_at: float
    due: float = 0.0
    polled_at: float = 0.0
    snapshot: object = None
    is_busy: bool = True
    is_dormant: bool = False


class PollSchedule:
    """Tracks when each queue is next due to be polled, in seconds of a monotonic clock."""

    def __init__(self) -> None:
        self._polls: dict[str, _ScheduledPoll] = {}
        self._turn_at = -math.inf

    def resume(self, unchanged_s: Mapping[str, float], now: float) -> None:
        """Make these queues due in the given order. Each maps to the age of its last change."""
        for rank, (key, age_s) in enumerate(unchanged_s.items(), start=1):
            self._polls[key] = _ScheduledPoll(now - age_s, due=now - 1 / rank)

    def due(self, keys: Iterable[str], now: float, *, limit: int) -> list[str]:
        """Return up to `limit` of the queue `keys` that are due for polling, most overdue first.

        Queues that are not in `keys` are removed from the schedule.
        """
        known = self._polls
        self._polls = {key: known.get(key) or _ScheduledPoll(now) for key in keys}
        if now >= self._turn_at:
            self._begin_turn(now)
        waiting = [(poll.due, key) for key, poll in self._polls.items() if poll.due <= now]
        return [key for _, key in sorted(waiting)[:limit]]

    def _begin_turn(self, now: float) -> None:
        self._turn_at = now + IDLE_S * EARLY
        dormant = [poll for poll in self._polls.values() if poll.is_dormant]
        dormant.sort(key=lambda poll: -poll.changed_at)
        others = sorted(dormant[LATEST_PER_TURN:], key=lambda poll: poll.polled_at)
        for poll in dormant[:LATEST_PER_TURN] + others[:OTHERS_PER_TURN]:
            poll.due = min(poll.due, now)

    def rarely_polled(self) -> set[str]:
        """Return the dormant queues, unless each turn covers them all."""
        dormant = {key for key, poll in self._polls.items() if poll.is_dormant}
        return dormant if len(dormant) > LATEST_PER_TURN + OTHERS_PER_TURN else set()

    def note_changes(self, keys: Iterable[str], now: float) -> None:
        """Record that these queues have changed, and make the dormant ones due."""
        for key in self._polls.keys() & keys:
            poll = self._polls[key]
            poll.changed_at = now
            if poll.is_dormant:
                poll.due = min(poll.due, now)

    def wake_all(self, now: float) -> None:
        """Make every dormant queue due."""
        for poll in self._polls.values():
            if poll.is_dormant:
                poll.due = min(poll.due, now)

    def unchanged_s(self, key: str, now: float) -> float:
        """Return the seconds since a queue last changed."""
        return now - self._polls[key].changed_at

    def is_idle(self, now: float) -> bool:
        """Return whether no queue is due, and none had changed at its last poll."""
        return not any(poll.is_busy or poll.due <= now for poll in self._polls.values())

    def due_in(self, now: float) -> float:
        """Return the seconds until the next poll or turn."""
        return min([self._turn_at, *(poll.due for poll in self._polls.values())]) - now

    def postpone(self, key: str, now: float) -> None:
        """Let the other due queues go before a queue whose poll has failed."""
        self._polls[key].due = now

    def record_poll(
        self, key: str, now: float, *, took_s: float, snapshot: object, may_sleep: bool = False
    ) -> None:
        """Record that a queue was polled, and schedule its next poll.

        The queue is busy if `snapshot` differs from the previous one. Otherwise it is idle or, with
        `may_sleep`, dormant.
        """
        poll = self._polls[key]
        has_changed = poll.snapshot is not None and poll.snapshot != snapshot
        if has_changed:
            poll.changed_at = now
        poll.is_dormant = may_sleep and not has_changed
        poll.is_busy = poll.snapshot != snapshot and not poll.is_dormant
        poll.snapshot = snapshot
        poll.polled_at = now
        if poll.is_dormant:
            poll.due = math.inf
        else:
            usual = now + BUSY_S * EARLY if poll.is_busy else self._turn_at
            poll.due = max(usual, now + took_s / TIME_SHARE_MAX)
