"""Decides which waiters may be granted a resource. The SQLite and ZooKeeper stores use this.

The queue is served strictly from its head. A late request therefore cannot jump the queue, and
readers cannot starve a writer that is ahead of them. The Redis scripts (`wait_queue.lua`) and the
PostgreSQL functions implement the same rules.
"""

from collections.abc import Iterable, Sequence
from typing import Protocol

from coordination.locks.core.types import LockMode


class HolderOrWaiter(Protocol):
    """The part of a holder or waiter that the grant rules need."""

    @property
    def mode(self) -> LockMode:
        """The requested mode."""

    @property
    def limit(self) -> int:
        """The number of permits for a semaphore, or the number of parties for a barrier."""


def count_grantable(queue: Sequence[HolderOrWaiter], holders: Iterable[HolderOrWaiter]) -> int:
    """Return how many waiters at the head of the queue can be granted the resource now.

    The caller must first remove expired holders and waiters.
    """
    holding = list(holders)
    count = 0
    while count < len(queue):
        group_size = _next_group_size(queue[count:], holding)
        if not group_size:
            break
        holding += queue[count : count + group_size]
        count += group_size
    return count


def _next_group_size(queue: Sequence[HolderOrWaiter], holding: Sequence[HolderOrWaiter]) -> int:
    """Return how many waiters at the head of the queue can be granted in the next step.

    That is 1 for a lock or semaphore, all parties for a barrier, or 0 if the first waiter is
    blocked.
    """
    head = queue[0]
    if head.mode is LockMode.PARTY:
        # Parties that passed earlier are ignored, so a barrier can be reused immediately.
        return head.limit if len(queue) >= head.limit else 0
    return 1 if compatible(head, holding) else 0


def compatible(claim: HolderOrWaiter, holding: Sequence[HolderOrWaiter]) -> bool:
    """Return whether the request `claim` can be granted alongside the current holders, `holding`.

    This does not apply to barriers (PARTY mode).
    """
    match claim.mode:
        case LockMode.SHARED:
            return all(each.mode is LockMode.SHARED for each in holding)
        case LockMode.PERMIT:
            return len(holding) < claim.limit
    return not holding
