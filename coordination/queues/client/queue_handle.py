"""A protocol for `Queue`, so that client modules need not import `api.py`, which imports them."""

from typing import Protocol

from coordination.queues.core.types import Declaration
from coordination.queues.stores.protocol import QueueStore


class QueueHandle(Protocol):
    """A queue and its store. `Queue` implements this."""

    name: str
    store: QueueStore

    @property
    def declared(self) -> Declaration:
        """The queue's current options, as saved in the store."""
