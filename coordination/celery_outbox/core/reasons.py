"""Why the sweeper has sent a message again, held it, or ended it without a run."""

from enum import StrEnum, auto
from typing import Final


class SweepReason(StrEnum):
    """The `reason` of a row. It stays when the message runs after all."""

    # It was sent again.
    DATA_LOST = auto()
    """The broker has lost its data or restarted."""
    WORKER_DIED = auto()
    """A worker that may have had it has died, or lost its connection."""
    EVICTED = auto()
    BROKER_HIDDEN = auto()
    """The broker does not show whether it has lost data."""
    DATABASE_AWAY = auto()
    """The run of a `@once` task could not reach its database."""
    RETURNED = auto()
    """A worker had given it back, or had stopped starting its queue's tasks during an outage."""
    OPERATOR = auto()

    # It was held.
    NO_EVIDENCE = auto()
    TOO_MANY = auto()
    """More messages have vanished than the evidence accounts for."""
    OTHER_BROKER = auto()
    """It was made for a broker that no sweeper watches."""
    UNCONFIRMED = auto()
    """Its publish may have arrived, and no claim would stop a second copy."""
    REFUSED = auto()
    """The broker or the transport refuses it, and a later publish would fare no better."""
    PARTLY_REFUSED = auto()
    """A queue has refused it, while others may have it or each try may dead-letter a copy."""

    # It has ended.
    PURGED = auto()
    QUEUE_LIMIT = auto()
    OWN_STRATEGY = auto()
    """Its task has a `Strategy` that starts it without a claim."""


DROP_REASONS: Final = (SweepReason.PURGED, SweepReason.QUEUE_LIMIT)
"""Why a task is discarded without an operator. The index `concord_celery_dropped` lists them."""
