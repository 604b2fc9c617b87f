"""Tells a loop that waits for a task's result from a few reads of its state."""

from dataclasses import dataclass
from typing import Final

POLLING_S: Final = 1.0
ROUND_GAP_S: Final = 0.05
"""Closer reads are one round, as when a view puts `state` and `info` into its response."""
ROUNDS_MIN: Final = 3
"""Two rounds are no loop yet: a view may log the state, and return it much later."""


@dataclass(slots=True)
class _Poll:
    first_at: float
    last_round_at: float
    rounds: int = 1


class ResultPolls:
    """The reads of results during one transaction."""

    def __init__(self) -> None:
        self._polls: dict[str, _Poll] = {}
        self._has_waited = False

    def is_waiting(self, task_id: str, now: float) -> bool:
        """Count a read of a result, and return whether the caller is waiting for it."""
        poll = self._polls.setdefault(task_id, _Poll(first_at=now, last_round_at=now))
        if now - poll.last_round_at < ROUND_GAP_S:
            return False
        poll.last_round_at = now
        poll.rounds += 1
        # A loop over several results stops at the first that is not ready. Its second has passed.
        is_long = self._has_waited or now - poll.first_at >= POLLING_S
        if poll.rounds < ROUNDS_MIN or not is_long:
            return False
        del self._polls[task_id]
        self._has_waited = True
        return True
