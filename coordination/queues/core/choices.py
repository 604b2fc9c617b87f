"""The values of the queue models' columns, in a module that the models can load fast."""

from enum import StrEnum


class MessageRecordState(StrEnum):
    """The state of a message in one queue, according to its last observed event."""

    WAITING = "waiting"
    """Ready or delayed. The two are one state, because no event is emitted when a delay ends."""
    IN_FLIGHT = "in_flight"
    """Reserved by a consumer.

    The lease may have expired: a store notices that only when a consumer next asks for messages.
    """
    ACKED = "acked"
    DEAD = "dead"
    """Moved to the dead-letter queue, where it has a separate record."""
    EXPIRED = "expired"
    PURGED = "purged"
    MOVED = "moved"
    """Moved to another queue by an operator, or redriven out of this dead-letter queue."""
