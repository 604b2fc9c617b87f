"""The description of a queue implementation under test."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Protocol

BATCH_SIZE = 64
"""The size of a batch, or the number of messages in flight."""
WAIT_S = 0.1
"""How long a consumer waits for messages before it checks whether it is done."""


class Progress(Protocol):
    """The interface through which a consumer reports its progress."""

    def ready(self) -> None:
        """Report that the consumer is ready, and wait for the producer."""

    def received(self, bodies: Sequence[str]) -> None:
        """Record received messages, before they are acked."""

    def acked(self) -> None:
        """Record that all received messages are acked."""

    @property
    def complete(self) -> bool:
        """Whether all messages were received, or none has arrived for too long."""


Publish = Callable[[Sequence[str]], None]
"""Publishes the bodies and returns when all are durable."""


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueImplementation:
    """One queue implementation. Each function connects in the calling process."""

    name: str
    publisher: Callable[[str], Publish]
    consume: Callable[[str, Progress], None]
    """Receives and acks messages until the progress is complete."""
    make: Callable[[str], None]
    """Creates the queue."""
    left: Callable[[str], int]
    """Returns the number of unacked messages and deletes the queue."""
    batch: int = BATCH_SIZE
    """The number of bodies passed to `publisher` at once."""
