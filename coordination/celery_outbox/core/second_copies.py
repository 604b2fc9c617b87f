"""Decides whether a second copy of a message would run, and so whether a publish may repeat."""

from enum import Enum, auto
from typing import Final, NamedTuple

from coordination.celery_outbox.core.loss_rules import NEVER

CLAIMING_US: Final = 3600 * 1_000_000
"""For how long a queue without a worker counts as claimed. Another service may take it over."""
UNCLAIMED_US: Final = 300 * 1_000_000
"""For how long a worker that does not claim counts after it was last seen."""


class SecondCopy(Enum):
    """What would become of a second copy of a message."""

    DROPPED = auto()
    """A claim stops it. A publish may be repeated, and its record may come later."""
    PROBABLY_DROPPED = auto()
    """Only a publish that is known to be unconfirmed is not repeated."""
    MAY_RUN = auto()
    """The row must say before each publish that the message may arrive."""


class TaskKind(Enum):
    """What the sender's app knows of a task."""

    ORDINARY = auto()
    UNREGISTERED = auto()
    OWN_STRATEGY = auto()


class QueueConsumers(NamedTuple):
    """What is known of those that take a queue's messages."""

    claiming_ago_us: int = NEVER
    """How long ago a worker that claims was last seen."""
    other_ago_us: int = NEVER
    """The same for a worker that does not."""
    has_handed_over: bool = False
    """Whether a message has left the queue without a claim."""


def judge(
    *, is_followed: bool, kind: TaskKind, consumers: QueueConsumers | None, age_us: int = 0
) -> SecondCopy:
    """Return what would become of a second copy.

    Args:
        is_followed: whether the message names its row.
        kind: what the app knows of the task.
        consumers: None if they could not be read.
        age_us: for how long a first copy may have been in the queue.
    """
    if not is_followed or kind is TaskKind.OWN_STRATEGY or consumers is None:
        return SecondCopy.MAY_RUN
    if consumers.other_ago_us < UNCLAIMED_US + age_us:
        return SecondCopy.MAY_RUN
    if consumers.other_ago_us < consumers.claiming_ago_us:
        return SecondCopy.MAY_RUN
    if consumers.claiming_ago_us < CLAIMING_US:
        return SecondCopy.DROPPED
    if kind is TaskKind.UNREGISTERED or consumers.has_handed_over:
        return SecondCopy.MAY_RUN
    return SecondCopy.PROBABLY_DROPPED
