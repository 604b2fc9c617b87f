"""Decides when the tasks of a queue are compared with its messages. This module does no I/O."""

from typing import Final

from coordination.queues.core.types import QueueStats

FEW_TASKS: Final = 100
"""So few unfinished tasks are cheaper to search than to avoid searching."""
ROUTINE_TASKS_PER_S: Final = 50
"""Without a sign of a loss, a backlog is searched so rarely that this is the average rate."""


class RemovalBalance:
    """Compares the messages that leave a queue without an ack with the tasks that fail for good.

    A cancel or a dead letter adds one to each side. A purge or a loss adds only to the first.
    """

    def __init__(self) -> None:
        self._stats: QueueStats | None = None
        self.is_suspect = True
        """Whether a task may have lost its message since the last search."""
        self._credit = 0

    def is_unchanged(self, stats: QueueStats) -> bool:
        """Return whether the queue has not been used since the last update."""
        return self._stats is not None and self._stats.totals == stats.totals

    def new_dead_letters(self, stats: QueueStats) -> int:
        """Return how many messages were dead-lettered since the last update."""
        if self._stats is None or self._stats.totals is None or stats.totals is None:
            return 0
        return max(0, stats.totals.dead - self._stats.totals.dead)

    def update(self, stats: QueueStats, *, failures: int) -> None:
        """Account for the tasks that have failed since the last update. Read `stats` first."""
        removals = None if self._stats is None else _removals_between(self._stats, stats)
        self._stats = stats
        surplus = -1 if removals is None else self._credit + failures - removals
        self.is_suspect |= surplus < 0
        # A task fails just before its message leaves. An older surplus would hide a purge.
        self._credit = max(0, min(surplus, failures))

    def record_search(self, *, ended: int) -> None:
        """Clear the suspicion. The `ended` tasks' failures explain no later removal."""
        self.is_suspect = False
        self._credit -= ended


def needs_full_search(*, tasks: int, messages: int | None, is_suspect: bool, age_s: float) -> bool:
    """Return whether to look for the message of every unfinished task of a queue.

    Args:
        tasks: the number of tasks that should have a message.
        messages: the queue's length, or None if it changed while the tasks were counted.
        is_suspect: see `RemovalBalance`.
        age_s: the time since the last full search.
    """
    if tasks <= max(FEW_TASKS, age_s * ROUTINE_TASKS_PER_S):
        return True
    if messages is None:
        return is_suspect
    return tasks != messages if is_suspect else tasks > messages


def _removals_between(before: QueueStats, after: QueueStats) -> int | None:
    """Return how many messages left without an ack, or None if the store cannot tell."""
    old = before.totals
    new = after.totals
    if old is None or new is None or new.published < old.published or new.acked < old.acked:
        return None
    arrived = new.published + new.moved_in + new.redriven
    arrived -= old.published + old.moved_in + old.redriven
    removals = arrived - (new.acked - old.acked) - (after.held - before.held)
    return removals if removals >= 0 else None
