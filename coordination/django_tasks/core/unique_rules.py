"""Decides which waiting task may stand in for a new one with the same unique key."""

from typing import Final, NamedTuple

NOT_DEFERRED: Final = 0
EARLY_MS_MAX: Final = 1_000
"""Two callers that each ask for "in a minute" compute slightly different times."""


class Urgency(NamedTuple):
    """When a task may run, and ahead of which others."""

    due_ms: int
    priority: int


class JoinWindow(NamedTuple):
    """The waiting tasks that run no later than a caller asks, and hardly earlier."""

    due_ms_min: int
    due_ms_max: int
    priority_min: int

    def accepts(self, waiting: Urgency) -> bool:
        """Return whether the caller may join a task of this urgency."""
        is_in_time = self.due_ms_min <= waiting.due_ms <= self.due_ms_max
        return is_in_time and waiting.priority >= self.priority_min


def join_window(asked: Urgency, *, now_ms: int) -> JoinWindow:
    """Return the window of a caller that asks for a task of this urgency."""
    if asked.due_ms <= now_ms:
        return JoinWindow(NOT_DEFERRED, now_ms, asked.priority)
    return JoinWindow(asked.due_ms - EARLY_MS_MAX, asked.due_ms, asked.priority)
