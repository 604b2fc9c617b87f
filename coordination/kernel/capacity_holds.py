"""The states of a hold: counter or queue capacity that is reserved for a distributed transaction.

A hold is created in the prepare phase of two-phase commit. It is then applied if the transaction
commits, or cancelled if it aborts. Each of these steps happens at most once.
"""

from enum import StrEnum
from typing import NamedTuple


class HoldState(StrEnum):
    """The state of a hold: counter or queue capacity reserved for a branch of a transaction."""

    HELD = "held"
    """The capacity is reserved, by this call or an earlier one."""
    APPLIED = "applied"
    """The transaction committed, and its counter change or messages were applied exactly once."""
    CANCELLED = "cancelled"
    """The reserved capacity was released, or the cancel arrived before anything was reserved.

    A later request to reserve capacity for this branch is rejected.
    """
    LATE = "late"
    """The request arrived after the transaction's deadline, so nothing was reserved."""
    GONE = "gone"
    """The store confirmed the reservation earlier but has no record of it now: it has lost data."""


class ActiveHold(NamedTuple):
    """Counter or queue capacity reserved for a transaction, and not yet applied or cancelled."""

    name: str
    """The name of the counter or queue."""
    branch: str
    """The id of the transaction branch (one participant's part) that reserved the capacity."""
    amount: int
    """The amount to add, or the number of messages to publish."""
