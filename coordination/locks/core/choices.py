"""The values of the lock models' columns, apart from `types` so that models load fast."""

from enum import StrEnum


class ResourceKind(StrEnum):
    """The kind of resource. Resources of different kinds are independent, even with the same
    name.
    """

    LOCK = "lock"
    SEMAPHORE = "semaphore"
    ELECTION = "election"
    BARRIER = "barrier"


class LockMode(StrEnum):
    """How a lock is held: alone, shared, as a semaphore's permit or as a party of a barrier."""

    EXCLUSIVE = "exclusive"
    """A single holder."""
    SHARED = "shared"
    """Any number of holders in shared mode, such as readers."""
    PERMIT = "permit"
    """Up to `limit` holders: a semaphore."""
    PARTY = "party"
    """A barrier: once `limit` requests are waiting, all are granted, regardless of current
    holders.
    """


class ClaimState(StrEnum):
    """Whether a request waits for a lock, was offered it and must confirm, or holds it."""

    WAITING = "waiting"
    HANDED = "handed"
    """The store has passed the released lock to this waiter, which has not yet confirmed it."""
    HELD = "held"
