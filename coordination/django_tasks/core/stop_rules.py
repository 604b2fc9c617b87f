"""Decides what a worker does about a `stop()` whose transaction is still open.

That transaction may wait for the task's row locks, so the worker cannot always wait for its commit.
But it may also roll back, and a task that was interrupted must then start again.
"""

from enum import Enum, auto
from typing import Final, NamedTuple

CLEANUP_S: Final = 1.0
"""How long an atomic task may take to roll back by itself, while it blocks the caller."""
UNDISTURBED_S: Final = 5.0
"""After this time, the caller may be waiting in a way that its database does not show."""
FREE_RESTARTS_MAX: Final = 5
"""After this many stops that were rolled back, each further one uses an attempt."""


class PendingStop(NamedTuple):
    """The state of the transaction that has called `stop()`."""

    is_blocked: bool = False
    is_deadlocked: bool = False


class StopAction(Enum):
    """What a worker does to the task's attempt."""

    WAIT = auto()
    INTERRUPT = auto()
    END_TRANSACTION = auto()
    """Interrupt it, and end its database session, which frees its row locks."""


def stop_action(stop: PendingStop, *, pending_s: float, is_atomic: bool) -> StopAction:
    """Return what to do about a stop that the worker has seen for `pending_s`."""
    is_overdue = pending_s >= UNDISTURBED_S
    if not is_atomic:  # starting again would repeat its effects
        return StopAction.INTERRUPT if stop.is_blocked or is_overdue else StopAction.WAIT
    if stop.is_deadlocked or is_overdue or (stop.is_blocked and pending_s >= CLEANUP_S):
        return StopAction.END_TRANSACTION
    return StopAction.INTERRUPT
