"""Protocols for `Queue` and `Delivery`, so that the client modules need not import `api.py`, which
imports them.
"""

from collections.abc import Mapping
from datetime import datetime
from typing import Any, Protocol

from coordination.queues.core.types import Declaration
from coordination.queues.stores.protocol import QueueStore


class QueueHandle(Protocol):
    """A queue and its store. `Queue` implements this."""

    name: str
    store: QueueStore

    @property
    def declared(self) -> Declaration:
        """The queue's current options, as saved in the store."""


class LeasedMessage(Protocol):
    """A reserved message and the state of its lease. `Delivery` implements and documents this."""

    trusted_until: float
    settled: bool
    lost: bool

    @property
    def id(self) -> str:
        """The message id."""

    @property
    def receipt(self) -> str:
        """The token needed to ack, nack or reject this delivery."""

    @property
    def attempts(self) -> int:
        """The number of times the message was delivered, including this one."""

    @property
    def headers(self) -> Mapping[str, Any]:
        """The message's headers."""

    @property
    def expires_at(self) -> datetime | None:
        """When the message expires, or None if it does not."""

    @property
    def suspect(self) -> bool:
        """Whether the previous delivery's lease expired without an ack, nack or reject."""
