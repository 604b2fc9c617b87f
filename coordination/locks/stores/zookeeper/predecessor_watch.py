"""Lets an exclusive waiter take a released lock without reading the queue first.

The waiter watches the data of the claim directly ahead of it, so it is woken when that claim is
granted. It reads the claim again while the new holder works. An exclusive holder has no claim ahead
of it, so the deletion of the holder's claim then proves that the waiter is first.
"""

from collections.abc import Callable
from dataclasses import dataclass

from coordination.connections.zookeeper.requests import WatchEvent
from coordination.locks.core.types import LockMode
from coordination.locks.stores.zookeeper.paths import ClaimName

POSITION_MAX = 32
"""Waiters further back watch only for a deletion, because each heartbeat fires a data watch."""


def can_follow(ahead: ClaimName, own: ClaimName, *, position: int) -> bool:
    """Return whether the waiter `own` should set a data watch on `ahead`, the node before it.

    The watch lets the waiter take the released lock without reading the whole queue again. That is
    safe only if both requests are exclusive and no node lies between them, which consecutive
    sequence numbers prove. Each heartbeat also fires the watch, so it is not used if the waiter's
    `position` in the queue is above `POSITION_MAX`.
    """
    both_exclusive = ahead.mode is own.mode is LockMode.EXCLUSIVE
    return both_exclusive and own.number == ahead.number + 1 and position <= POSITION_MAX


@dataclass(slots=True, eq=False)
class PredecessorWatch:
    """A ZooKeeper data watch on the node directly ahead of a waiter in a lock's queue."""

    path: str
    wake: Callable[[], None]
    was_granted: bool = False
    """Whether the claim had the lock when the watch was set."""
    event_type: str | None = None

    def __call__(self, event: WatchEvent) -> None:
        """Record the event, and wake the waiter."""
        self.event_type = event.type
        self.wake()

    @property
    def may_be_granted_now(self) -> bool:
        """Whether the waiter ahead may have been granted the lock, because its node has changed."""
        return not self.was_granted and self.event_type == "CHANGED"

    @property
    def has_freed_lock(self) -> bool:
        """Whether the node ahead held the lock and was deleted, so this waiter is now first."""
        return self.was_granted and self.event_type == "DELETED"
